import assert from "node:assert/strict";
import { spawn, type SpawnOptions } from "node:child_process";
import { once } from "node:events";
import { chmod, mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import { isReady } from "./cluster-view.ts";
import { freePorts } from "./cluster.ts";
import { eventually } from "./eventually.ts";
import { limits } from "./limits.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));

/** Options of a process. `isManaged` gives it a service manager, whose messages it records. */
export type DaemonOptions = SpawnOptions & { readonly isManaged?: boolean };

/** A process of a test. */
export type Daemon = Awaited<ReturnType<typeof startDaemon>>;

/** A folder with processes. At the end of the test, they are killed before it is removed. */
export interface Machine {
  readonly folder: string;
  readonly cleanUps: (() => Promise<unknown>)[];
}

/** Returns a machine whose folder all users may enter. */
export async function newMachine(context: TestContext): Promise<Machine> {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-daemon-"));
  await chmod(folder, 0o755);
  const cleanUps: Machine["cleanUps"] = [() => rm(folder, { recursive: true, force: true })];
  context.after(async () => {
    for (const cleanUp of cleanUps.toReversed()) {
      await cleanUp();
    }
  });
  return { folder, cleanUps };
}

/** Starts a program of this repository in the folder of a machine. */
export async function startDaemon(
  { folder, cleanUps }: Machine,
  [program = "", ...words]: readonly string[],
  { isManaged = false, ...options }: DaemonOptions = {},
) {
  const own = join(folder, `process-${cleanUps.push(() => Promise.resolve())}`);
  const [notifier, record] = [join(own, "systemd-notify"), join(own, "messages")];
  await mkdir(own);
  // Node.js cannot receive the datagrams of the real program.
  await writeFile(notifier, '#!/bin/sh\necho "$*" >> "$NOTIFY_SOCKET"\n', { mode: 0o755 });
  await writeFile(record, "");
  await chmod(record, 0o666);
  const env = {
    ...process.env,
    FLOTILLA_CONTEXTS: join(own, "contexts.json"),
    PATH: `${own}:${process.env["PATH"]}`,
    NOTIFY_SOCKET: isManaged ? record : undefined,
    ...options.env,
  };
  const args = [join(root, program), ...words];
  const child = spawn(process.execPath, args, { cwd: folder, ...options, env });
  const ended = once(child, "close").then(([code, signal]): unknown => code ?? signal);
  cleanUps.push(() => (child.kill("SIGKILL"), child.stdout?.resume(), ended));
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream?.setEncoding("utf8").on("data", (text: string) => (output += text));
  }
  const messages = (): Promise<string> => readFile(record, "utf8");
  const until = (pattern: RegExp, read: () => Promise<string>): Promise<string> =>
    eventually(String(pattern), limits.settleMs, async () => {
      const text = await read();
      const hasEnded = child.exitCode !== null || child.signalCode !== null;
      assert.ok(pattern.test(text) || !hasEnded, `ended before ${pattern}: ${output.slice(-2000)}`);
      return pattern.test(text) ? text : Promise.reject(new Error(text.slice(-2000)));
    });
  return {
    ...{ child, ended, messages },
    output: () => output,
    /** Waits until the output matches, and resolves to it. */
    says: (pattern: RegExp) => until(pattern, () => Promise.resolve(output)),
    /** Waits until the messages to the service manager match, and resolves to them. */
    notifies: (pattern: RegExp) => until(pattern, messages),
  };
}

/** Starts a node with one shard and free ports, and does not wait for it. */
export async function startNode(
  machine: Machine,
  flags: readonly string[] = [],
  options: DaemonOptions = {},
) {
  const port = await freePorts(2);
  const own = { FLOTILLA_HTTP_PORT: `${port}`, FLOTILLA_PEER_PORT: `${port + 1}` };
  const env = { ...own, FLOTILLA_SHARDS: "1", ...options.env };
  const daemon = await startDaemon(machine, ["server/main.mjs", ...flags], { ...options, env });
  const url = `http://127.0.0.1:${port}`;
  const ready = (): Promise<true> =>
    eventually("the node serves", limits.settleMs, async () => {
      assert.equal(daemon.child.exitCode ?? daemon.child.signalCode, null, daemon.output());
      return (await isReady(url)) || null;
    });
  return { ...daemon, url, ready };
}
