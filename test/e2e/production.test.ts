// Follows docs/linux.md and then docs/production.md, on three local processes.
// linux/package.test.ts runs the commands for the package under systemd.
import assert from "node:assert/strict";
import { mkdir, symlink, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { test, type TestContext } from "node:test";
import { freePorts } from "../support/cluster.ts";
import { contextsIn, launcher, launchFlotilla } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { blocksOf, codeOf, examplesIn, PrintedNumbers, seenOnTerminal } from "../support/pages.ts";
import { runWell } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const ids = ["n1", "n2", "n3"];
const moment = /(?<=--at )\S+/;

/** Returns the blocks of docs/linux.md that contain a text. */
function linuxBlocks(text: string): string {
  const blocks = blocksOf("docs/linux.md", "sh").filter((block) => block.includes(text));
  assert.notDeepEqual(blocks, [], text);
  return blocks.join("");
}

/** Returns the reader's shell, in a new folder. A folder in it stands in for the bucket. */
async function openShell(folder: string) {
  const firstPort = await freePorts(6);
  const portOf = (id: string, shown: string): number =>
    firstPort + ids.indexOf(id) + (shown === "7080" ? 3 : 0);
  await mkdir(join(folder, "bin"));
  await symlink(launcher, join(folder, "bin/flotilla"));
  const path = [join(folder, "bin"), dirname(process.execPath), process.env["PATH"]].join(":");
  // The first wait includes the start of three nodes.
  const env = { ...contextsIn(folder), FLOTILLA_TIMEOUT: `${limits.jobMs}ms`, PATH: path };
  const options = { cwd: folder, env };
  /** Puts the addresses and the backup target of this test into a text of a page. */
  const here = (text: string): string =>
    text
      .replaceAll(/(n\d):([78]080)/g, (_, id, port) => `127.0.0.1:${portOf(id, port)}`)
      .replaceAll("s3://backups/flotilla", join(folder, "backups"))
      .replaceAll("https://s3.example.com", "http://127.0.0.1:1");
  const run = (script: string): Promise<string> =>
    runWell("bash", ["--norc", "-ec", here(script)], { ...options, timeoutMs: limits.jobMs });
  return { options, portOf, here, run };
}

type Shell = Awaited<ReturnType<typeof openShell>>;

/** Starts a node from a settings file, as docs/install.md says for a Linux without the package. */
async function startNode(context: TestContext, { options, portOf, here }: Shell, id: string) {
  const shown = linuxBlocks("tee -a /etc/flotilla/flotilla.conf").match(/^[A-Z_]+=.*\n/gm) ?? [];
  const settings = here(shown.join("").replaceAll("$node", id))
    .replaceAll("0.0.0.0", "127.0.0.1")
    .replaceAll(/\/(etc|var\/log)\/flotilla/g, join(options.cwd, "certs", id));
  const file = join(options.cwd, `${id}.conf`);
  await writeFile(file, `${settings}FLOTILLA_DATA=${join(options.cwd, id)}\n`);
  const ports = [`--http-port=${portOf(id, "8080")}`, `--peer-port=${portOf(id, "7080")}`];
  const words = ["start", "--config", file, "--backup-segment-interval=1s", ...ports];
  return launchFlotilla(context, words, options);
}

/** Waits, as the page tells its reader to, until the backup has all changes up to now. */
async function backupCatchesUp(shell: Shell): Promise<void> {
  const calledAt = Date.now();
  await eventually("a backup of this moment", limits.settleMs, async () => {
    const askedAt = Date.now();
    const status = await shell.run("flotilla status");
    const [, age, unit] = /any moment up to ([\d.]+) (m?s)/.exec(status) ?? [];
    return askedAt - Number(age) * (unit === "s" ? 1000 : 1) > calledAt || null;
  });
}

test("the manual leads to a protected cluster whose backups restore", async (context) => {
  const nodes: Awaited<ReturnType<typeof startNode>>[] = [];
  // The nodes must end before their folder is removed.
  context.after(() => Promise.all(nodes.map(({ kill, ended }) => kill() && ended)));
  const shell = await openShell(await temporaryDirectory(context));
  await shell.run(linuxBlocks("flotilla certs"));
  for (const id of ids) {
    nodes.push(await startNode(context, shell, id));
  }
  await shell.run(linuxBlocks("flotilla context production")).catch((error: unknown) => {
    nodes.forEach(({ said }) => context.diagnostic(said));
    throw error;
  });

  const printed = new PrintedNumbers();
  let exported = "";
  let printedMoment = "";
  const checks = codeOf("docs/linux.md").filter(({ language }) => language === "console");
  for (const { language, text } of [...checks, ...codeOf("docs/production.md")]) {
    if (language === "sh") {
      await shell.run(exported + text);
      exported += (text.match(/^export .*\n/gm) ?? []).join("");
      continue;
    }
    for (const { command, output } of examplesIn(text)) {
      if (output.includes("Continuous backup:")) {
        await backupCatchesUp(shell);
      }
      const typed = shell.here(exported + command.replace(moment, printedMoment));
      const seen = await seenOnTerminal(typed, shell.options);
      printed.check({ command, output: shell.here(output).replace(moment, "…") }, seen);
      printedMoment = moment.exec(seen)?.[0] ?? printedMoment;
    }
  }
  await assert.rejects(shell.run("flotilla ls --token @certs/administrator"), /token/);
});
