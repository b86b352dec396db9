// Follows docs/tutorial.md as its reader does, on containers or on local processes.
import assert from "node:assert/strict";
import { symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { contextsIn, launcher, localPortsAt } from "./command.ts";
import { eventually } from "./eventually.ts";
import { limits } from "./limits.ts";
import { codeOf, type Example, examplesIn, PrintedNumbers, read, seenOnTerminal } from "./pages.ts";
import { launch } from "./run.ts";
import { temporaryDirectory } from "./temporary.ts";

/** A step that starts, kills or deletes nodes, in both forms that the page has. */
export interface NodeStep {
  /** The command of an `sh` block. */
  readonly local: string;
  /** The words after `docker compose` in the note below that block. */
  readonly compose: readonly string[];
}

/** The nodes n1 to n3, on which the tutorial runs. */
export interface TutorialCluster {
  readonly urls: readonly string[];
  /** The time that the shop takes for an order. */
  readonly parcelMs: number;
  carryOut(step: NodeStep): Promise<unknown>;
}

/** A command that runs in a terminal of its own. */
type Running = ReturnType<typeof launch> & { readonly example: Example };

/** Waits until a command has printed a text. Fails at once if the command has failed. */
async function prints(running: ReturnType<typeof launch>, text: string): Promise<void> {
  await eventually(text, 2 * limits.settleMs, async () => {
    assert.ok(!running.child.exitCode, running.said);
    return running.said.includes(text) || null;
  });
}

class Reader {
  readonly #context: TestContext;
  readonly #cluster: TutorialCluster;
  readonly #hosts: readonly string[];
  readonly #cwd: string;
  readonly #printed = new PrintedNumbers();
  /** The node that the reader takes in place of n1, once `locate` has named it. */
  #leader = "n1";
  #watch: Running | null = null;
  #shop: Running | null = null;
  hasSurvivedKill = false;

  constructor(context: TestContext, cluster: TutorialCluster, cwd: string) {
    this.#context = context;
    this.#cluster = cluster;
    this.#hosts = cluster.urls.map((url) => new URL(url).host);
    this.#cwd = cwd;
  }

  async save(program: string): Promise<void> {
    const paced = program.replace("sleep(1000)", `sleep(${this.#cluster.parcelMs})`);
    await writeFile(join(this.#cwd, "shop.mjs"), this.#here(paced));
  }

  /** Carries out an `sh` block or its note for Docker. The page shows no output for them. */
  async run(local: string, compose: string): Promise<void> {
    await this.#cluster.carryOut({
      local: local.replace(/n1$/, this.#leader),
      compose: compose.replace(/n1$/, this.#leader).split(" "),
    });
    if (local.includes(" kill ")) {
      await this.#checkSales();
    }
  }

  /** Runs a command of a `console` block. */
  async type(example: Example): Promise<void> {
    const command = this.#here(this.#printed.fill(example.command));
    if (example.command.includes(" watch ")) {
      this.#watch = await this.#start(command, example);
    } else if (example.command.includes("shop.mjs")) {
      this.#shop = await this.#start(command, example);
    } else {
      const seen = await seenOnTerminal(command, this.#options());
      const output = example.output.replaceAll(/(?<=Problem: |resume )n1/g, this.#leader);
      this.#printed.check({ command, output }, seen);
      this.#leader = /^(n\d) leads/m.exec(seen)?.[1] ?? this.#leader;
    }
  }

  /** Lets a command search for the nodes as it does without settings. Nothing listens at port 1. */
  #options(): { cwd: string; env: NodeJS.ProcessEnv } {
    const ports = this.#cluster.urls.map((url) => Number(new URL(url).port));
    const env = { ...process.env, ...contextsIn(this.#cwd), ...localPortsAt([1, ...ports]) };
    return { cwd: this.#cwd, env };
  }

  /** Starts a command, and waits for the first line that the page shows. */
  async #start(command: string, example: Example): Promise<Running> {
    const options = this.#options();
    const running = launch(this.#context, "bash", ["-c", `exec ${command}`], options);
    await prints(running, example.output.split("\n", 1).join());
    return Object.assign(running, { example });
  }

  /** Checks that the shop and the watch go on after the kill, and show each sale once. */
  async #checkSales(): Promise<void> {
    const shop = this.#shop ?? assert.fail("the shop has not started");
    const watch = this.#watch ?? assert.fail("the watch has not started");
    assert.doesNotMatch(shop.said, / 20 left/, "the kill came after the last sale");
    await prints(shop, " 20 left");
    assert.deepEqual(await shop.ended, [0, null], shop.said);
    this.#printed.check(shop.example, shop.said.trim());
    const stocks = Array.from({ length: 30 }, (_, sold) => 49 - sold);
    assert.equal(shop.said, stocks.map((left) => `sold one, ${left} left\n`).join(""));
    await prints(watch, "put stock/apples 20");
    assert.deepEqual(watch.said.match(/(?<=^put stock\/).*/gm), [
      "apples 50",
      "pears 5",
      ...stocks.map((left) => `apples ${left}`),
    ]);
    this.hasSurvivedKill = true;
  }

  /** Puts in the ports of this cluster, and the programs that npx finds in a clone. */
  #here(text: string): string {
    return text
      .replaceAll(/localhost:808([123])/g, (_, node: string) => this.#hosts[Number(node) - 1] ?? "")
      .replace("npx flotilla", `'${process.execPath}' '${launcher}'`)
      .replace(/^node /, `'${process.execPath}' `);
  }
}

/** Carries out every code block of the tutorial, and checks what the reader sees. */
export async function followTutorial(context: TestContext, cluster: TutorialCluster) {
  // The folder stands in for the clone, from which the shop imports the client.
  const folder = await temporaryDirectory(context);
  await symlink(join(import.meta.dirname, "../../client"), join(folder, "client"));
  const reader = new Reader(context, cluster, folder);
  const notes = read("docs/tutorial.md").match(/(?<=^With Docker, run `docker compose )[^`]+/gm);
  for (const { language, text } of codeOf("docs/tutorial.md")) {
    if (language === "js") {
      await reader.save(text);
    } else if (language === "console") {
      for (const example of examplesIn(text)) {
        await reader.type(example);
      }
    } else {
      await reader.run(text.trim(), notes?.shift() ?? assert.fail(`no note for Docker: ${text}`));
    }
  }
  assert.ok(reader.hasSurvivedKill, "the tutorial kills no node");
}
