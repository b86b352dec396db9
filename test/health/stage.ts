import assert from "node:assert/strict";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { isDeepStrictEqual } from "node:util";
import type { Page } from "playwright-core";
import type { Finding } from "../../cluster/health/verdict.ts";
import type { LocalClusterOptions } from "../../scripts/lib/local-cluster.ts";
import { lookWhileCalm, untilFindings } from "../support/calm.ts";
import { freePorts, startCluster, type TestCluster } from "../support/cluster.ts";
import { commandSource, contextsIn } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { run } from "../support/run.ts";

/** A real cluster, and the ways in which an operator looks at it. Requests go to n1. */
export class Stage {
  readonly started: TestCluster;
  readonly page: Page;

  constructor(started: TestCluster, page: Page) {
    this.started = started;
    this.page = page;
  }

  static async open(context: TestContext, page: Page, options: Partial<LocalClusterOptions> = {}) {
    context.after(() => page.close());
    const started = await startCluster(context, {
      ...{ shards: 4, basePort: await freePorts(6), peerBasePort: await freePorts(6) },
      nodeFlagsOf: () => [`--import=${new URL("faults.ts", import.meta.url).href}`],
      // That file changes a class of the sources, which a bundle does not use.
      mainFileOf: () => join(import.meta.dirname, "../../server/main.ts"),
      ...options,
    });
    return new Stage(started, page);
  }

  get cluster() {
    return this.started.cluster;
  }

  node(id: string) {
    return this.cluster.nodes.find((node) => node.id === id) ?? assert.fail(id);
  }

  /** Cuts a node off from the others, or connects it again. */
  toggleNetwork(id: string): void {
    process.kill(this.node(id).pid ?? assert.fail(id), "SIGUSR2");
  }

  async startEmpty(...ids: string[]): Promise<void> {
    await Promise.all(ids.map((id) => this.cluster.kill(id)));
    for (const id of ids) {
      await rm(join(this.started.directory, id), { recursive: true });
      await this.cluster.restart(id);
    }
  }

  async run(line: string, id = "n1"): Promise<{ code: number; out: string; error: string }> {
    const cwd = this.started.directory;
    const env = { ...process.env, ...contextsIn(cwd) };
    const args = [commandSource, "-e", this.node(id).url, ...line.split(" ")];
    const options = { cwd, env, timeoutMs: limits.jobMs + limits.stepMs };
    const { code, stdout, stderr } = await run(process.execPath, args, options);
    return { code, out: stdout, error: stderr };
  }

  /** Runs a command that must succeed, and returns its output. */
  async do(line: string): Promise<string> {
    const { code, out, error } = await this.run(`${line} --timeout ${limits.jobMs}ms`);
    assert.equal(code, 0, `${line}\n${out}${error}`);
    return out;
  }

  async get<Answer>(path: string, id = "n1"): Promise<Answer> {
    return (await (await fetch(this.node(id).url + path)).json()) as Answer;
  }

  /** Sends a request that must have this status. */
  async send(method: string, path: string, status: number, body?: string, id = "n1") {
    const headers = body === undefined ? {} : { "content-type": "application/json" };
    const answer = await fetch(this.node(id).url + path, { method, headers, body: body ?? null });
    assert.equal(answer.status === 201 ? 200 : answer.status, status, await answer.text());
  }

  /** Waits until the route of a node has these codes, and returns its findings. */
  until(codes: string | RegExp, id = "n1"): Promise<Finding[]> {
    return untilFindings(this.node(id).url, codes);
  }

  /** Returns what `look` sees while a node has these codes. It receives the findings as lines. */
  during<Seen>(codes: string, look: (lines: string[]) => Promise<Seen>, id = "n1"): Promise<Seen> {
    const reach = async () => (await this.until(codes, id)).map(lineOf);
    return lookWhileCalm(this.started, this.node(id).url, reach, look);
  }

  /** Asserts that all show the findings of the node `judge`. The commands get only n1's address. */
  async compare(codes: string, exitCode: number, judge = "n1"): Promise<Finding[]> {
    const { url } = this.node(judge);
    const isGood = (await this.until(codes, judge)).every(({ severity }) => severity === "risk");
    const colour = isGood ? "good" : exitCode === 5 ? "bad" : "warn";
    if (!this.page.url().startsWith(url)) {
      await this.page.goto(url);
    }
    const look = async (expected: string[]) => {
      const page = await this.#pageAfter({ lines: expected, colour });
      const metrics = await (await fetch(`${url}/metrics`)).text();
      const [status, doctor] = await Promise.all([this.run("status"), this.run("doctor -o json")]);
      return { expected, page, metrics, status, doctor };
    };
    const { expected, page, metrics, status, doctor } = await this.during(codes, look, judge);
    assert.deepEqual(page, { lines: expected, colour });
    const counted = [...metrics.matchAll(/^flotilla_health_findings\{code="(\w+)".* (\d+)$/gm)];
    const repeated = counted.flatMap(([, code, count]) => Array<unknown>(Number(count)).fill(code));
    assert.equal(repeated.join(" "), codes);
    const printed = [...status.out.matchAll(/^(\w+): (.*) \[(\w+)\]\n {2}Next: (.*)$/gm)].map(
      ([, severity = "", detail, code, next]) => [code, severity.toLowerCase(), detail, next],
    );
    assert.deepEqual(printed.map(plain), expected, status.out + status.error);
    assert.equal(status.code, exitCode);
    const { findings } = JSON.parse(doctor.out) as { findings: Finding[] };
    assert.deepEqual(findings.map(lineOf), expected);
    return findings;
  }

  /** Gives the dashboard, which polls, time to catch up with `goal`. Returns what it shows then. */
  async #pageAfter(goal: Shown): Promise<Shown> {
    const read = async (): Promise<Shown> => {
      const [items, colour] = await this.page.evaluate<[string[][], string | undefined]>(shown);
      return { lines: items.map(plain), colour };
    };
    await this.#hidePage(false);
    const page = await eventually("the dashboard catches up", limits.stepMs, async () =>
      isDeepStrictEqual(await read(), goal) ? goal : null,
    ).catch(read);
    await this.#hidePage(true);
    return page;
  }

  /** A hidden dashboard does not read and draw every second, which saves much processor time. */
  async #hidePage(value: boolean): Promise<void> {
    await this.page.evaluate(
      `void Object.defineProperty(document, "hidden", { value: ${value}, configurable: true })`,
    );
  }

  /** Waits for an event of n1 and for a line of its log. */
  async reports(event: RegExp, line: RegExp): Promise<string> {
    const signal = AbortSignal.timeout(limits.settleMs);
    const { body } = await fetch(`${this.node("n1").url}/v1/events`, { signal });
    let events = "";
    for await (const text of body?.pipeThrough(new TextDecoderStream()) ?? []) {
      events += text;
      if (event.test(events)) {
        break;
      }
    }
    await eventually(String(line), limits.settleMs, () =>
      Promise.resolve(this.started.lines.find((each) => line.test(each)) ?? null),
    );
    return events;
  }
}

/** The findings on the dashboard, and the colour of its verdict. */
interface Shown {
  readonly lines: readonly string[];
  readonly colour: string | undefined;
}

const shown = `[
  [...document.querySelectorAll(".findings li")].map((item) =>
    [item.dataset.code, ...[...item.children].map((part) => part.textContent.trim())]),
  ["good", "warn", "bad"].find((colour) => document.querySelector(".verdict." + colour)),
]`;

function lineOf({ code, severity, detail, next }: Finding): string {
  return plain([code, severity, detail, next]);
}

/** The progress of a job differs from one moment to the next. */
function plain(parts: readonly (string | undefined)[]): string {
  return parts
    .join(" | ")
    .replaceAll("`", "")
    .replace(/done \d+ %/, "done");
}
