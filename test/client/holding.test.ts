import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test, type TestContext } from "node:test";
import { listProcesses, listWithPs } from "../../client/cli/watchdog/process-table.ts";
import { Flotilla } from "../../client/index.ts";
import { startServer } from "../server/support.ts";
import { launcher } from "../support/command.ts";
import { until } from "../support/eventually.ts";
import { launch as launchProgram } from "../support/run.ts";

const skip = process.platform !== "linux";

/**
 * A script with four children that ignore signals: a plain one, one without a parent, one in
 * another session, and one that has neither parent, session nor environment.
 */
const stubborn = `
  child='trap "" INT TERM HUP QUIT; echo $$ >> pids; exec sleep 600'
  sh -c "$child" &
  (sh -c "$child" &)
  setsid sh -c "$child" &
  (env -i setsid sh -c "$child" &)
  until [ -f end ]; do sleep 0.05; done`;

function running(pids: readonly number[]): number[] {
  return listProcesses().flatMap(({ pid }) => (pids.includes(pid) ? [pid] : []));
}

/** Starts a server whose clock stands still, and returns the means to run `flotilla` against it. */
async function setUp(context: TestContext) {
  const server = await startServer();
  const { url } = await server.listen();
  const client = new Flotilla({ endpoints: url });
  const cwd = mkdtempSync(join(tmpdir(), "flotilla-holding-"));
  const env = { ...process.env, FLOTILLA_ENDPOINTS: url, FLOTILLA_CONTEXTS: join(cwd, "none") };
  const read = (name: string) =>
    existsSync(join(cwd, name)) ? readFileSync(join(cwd, name), "utf8") : "";
  const pids = () => read("pids").split("\n").filter(Boolean).map(Number);
  const stops: (() => void)[] = [];
  context.after(async () => {
    stops.forEach((stop) => stop());
    running(pids()).forEach((pid) => process.kill(pid, "SIGKILL"));
    await client.close();
    await server.close();
    rmSync(cwd, { recursive: true, force: true });
  });
  const launch = (program: string, args: readonly string[]) => {
    const launched = launchProgram(context, program, args, { cwd, env, detached: true });
    stops.push(launched.kill);
    return launched;
  };
  const start = (words: string, script: string) =>
    launch(process.execPath, [
      ...[launcher, ...words.split(" ")],
      ...["--grace", "200ms", "--", "sh", "-c", script],
    ]);
  const children = async () => {
    await until("all children run", () => pids().length >= 4);
    return pids().slice(0, 4);
  };
  const waiters = async () =>
    (await server.request({ url: "/v1/locks/L" })).json<{ waiters: unknown[] }>().waiters.length;
  const touch = (name: string) => spawnSync("touch", [name], { cwd });
  return { server, client, launch, start, children, waiters, read, touch };
}

describe("No process of a command outlives its lock", { skip, concurrency: 2 }, () => {
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT"] as const) {
    test(`after ${signal}`, async (context) => {
      const { client, start, children } = await setUp(context);
      const { child } = start("lock L --ttl 1h", stubborn);
      const pids = await children();
      child.kill(signal);
      await client.lock("L", { wait: "60s" }).then((next) => {
        assert.deepEqual(running(pids), []);
        return next.release();
      });
    });
  }

  test("after the command has ended by itself", async (context) => {
    const { start, children, touch } = await setUp(context);
    const command = start("lock L --ttl 1h", `${stubborn}; exit 7`);
    const pids = await children();
    touch("end");
    assert.deepEqual(await command.ended, [7, null]);
    assert.deepEqual(running(pids), []);
    assert.match(command.stderr, /ending what the command has left/);
  });

  test("after SIGKILL for the process group of flotilla", async (context) => {
    const { start, children } = await setUp(context);
    const { child } = start("elect L --ttl 1h", stubborn);
    const pids = await children();
    process.kill(-Number(child.pid), "SIGKILL");
    await until("the children have ended", () => running(pids).length === 0);
  });

  test("after SIGKILL for the watchdog", async (context) => {
    const { start, children } = await setUp(context);
    const command = start("lock L --ttl 1h", stubborn);
    const pids = await children();
    const watchdog = listProcesses().find(({ parent }) => parent === command.child.pid);
    process.kill(Number(watchdog?.pid), "SIGKILL");
    assert.deepEqual(await command.ended, [1, null]);
    assert.deepEqual(running(pids), []);
    assert.match(command.stderr, /watchdog process was killed/);
  });

  test("while flotilla is stopped", async (context) => {
    const { start, children } = await setUp(context);
    const { child, ended } = start("lock L --ttl 4s", stubborn);
    const pids = await children();
    child.kill("SIGSTOP");
    await until("the children have ended", () => running(pids).length === 0);
    child.kill("SIGCONT");
    assert.deepEqual(await ended, [4, null]);
  });

  test("after the lock is lost", async (context) => {
    const { server, start, children } = await setUp(context);
    const { ended } = start("lock L --ttl 4s", `trap 'exit 0' TERM; ${stubborn}`);
    const pids = await children();
    await server.service.advance(60_000);
    assert.deepEqual(await ended, [4, null]);
    assert.deepEqual(running(pids), []);
  });
});

describe("The command", { skip, concurrency: 2 }, () => {
  for (const signal of ["SIGINT", "SIGKILL"] as const) {
    test(`lock leaves the queue after ${signal}`, async (context) => {
      const { server, client, start, waiters } = await setUp(context);
      await using _held = await client.lock("L", { ttl: "1h" });
      // A first request may take a place without waiting. No connection then ends with the command.
      let isWaiting = false;
      server.app.fastify.server.on("request", ({ url = "" }) => {
        isWaiting ||= /wait=[1-9]/.test(url);
      });
      const { child, ended } = start("lock L --ttl 1h", "true");
      await until("the command waits", async () => isWaiting && (await waiters()) === 1);
      child.kill(signal);
      assert.deepEqual(await ended, [null, signal]);
      await until("the queue is empty", async () => (await waiters()) === 0);
    });
  }

  const hasScript = spawnSync("script", ["--version"]).status === 0;
  test("lock lets a program use the terminal", { skip: !hasScript }, async (context) => {
    const { launch, children, touch, read } = await setUp(context);
    const script = `trap 'echo caught > log' INT; read a < /dev/tty; echo $a > log; ${stubborn}`;
    // The loop of the script ends with the status of its last `sleep`, which Ctrl-C may have ended.
    const quoted = `'${script.replaceAll("'", "'\\''")}; exit 0'`;
    const line = `exec ${process.execPath} ${launcher} lock L --grace 200ms -- sh -c ${quoted}`;
    const { child, ended } = launch("script", ["-qec", line, "/dev/null"]);
    child.stdin.write("typed\n");
    const pids = await children();
    assert.equal(read("log"), "typed\n");
    child.stdin.write("\x03");
    await until("Ctrl-C has arrived", () => read("log") === "caught\n");
    touch("end");
    assert.deepEqual(await ended, [0, null]);
    assert.deepEqual(running(pids), []);
  });

  test("work ends a job whose claim is lost, and does not count it", async (context) => {
    const { server, client, start, children, read } = await setUp(context);
    await client.enqueue("{q}/", "job");
    const script = `echo run >> log; [ -f pids ] && exit 0; trap 'exit 0' TERM; ${stubborn}`;
    const command = start("work {q}/ --ttl 4s --count 1", script);
    const pids = await children();
    await server.service.advance(60_000);
    assert.deepEqual(await command.ended, [0, null]);
    assert.deepEqual(running(pids), []);
    assert.equal(read("log"), "run\nrun\n");
    assert.match(command.stderr, /claim was lost.*\n1 job done\n$/);
    assert.equal(await client.deletePrefix("{q}/"), 0);
  });

  test("work does not count a job that it cannot finish", async (context) => {
    const { server, client, start, read, touch } = await setUp(context);
    await client.enqueue("{q}/", "job");
    const script = "echo run >> log; until [ -f end ]; do sleep 0.05; done";
    const command = start("work {q}/ --ttl 1h --count 1", script);
    await until("the job runs", () => read("log") !== "");
    await server.service.advance(2 * 3_600_000);
    touch("end");
    assert.deepEqual(await command.ended, [0, null]);
    assert.equal(read("log"), "run\nrun\n");
    assert.match(command.stderr, /\n1 job done\n$/);
  });

  test("work finishes its job after SIGTERM, and gives it back after SIGHUP", async (context) => {
    const { client, start, children, touch, read } = await setUp(context);
    await client.enqueue("{q}/", "job");
    const first = start("work {q}/ --ttl 1h", `trap 'exit 0' HUP; ${stubborn}`);
    const pids = await children();
    first.child.kill("SIGHUP");
    assert.deepEqual(await first.ended, [null, "SIGHUP"]);
    assert.deepEqual(running(pids), []);
    assert.match(first.stderr, /\n0 jobs done\n$/);

    const second = start("work {q}/", "cat > log; until [ -f end ]; do sleep 0.05; done");
    await until("the job runs again", () => read("log") === "job");
    second.child.kill("SIGTERM");
    await until("the signal has arrived", () => second.stderr.includes("waiting"));
    touch("end");
    assert.deepEqual(await second.ended, [0, null]);
    assert.match(second.stderr, /\n1 job done\n$/);
  });

  test("work keeps one watchdog when it is idle, and replaces it if it is killed", async (context) => {
    const { client, start, touch, read } = await setUp(context);
    await Promise.all([1, 2, 3].map((each) => client.enqueue("{q}/", each)));
    const script = "echo run >> log; until [ -f end ]; do sleep 0.05; done";
    const command = start("work {q}/ --ttl 1h --concurrency 3", script);
    const children = () => listProcesses().filter(({ parent }) => parent === command.child.pid);
    await until("all jobs run", () => read("log") === "run\n".repeat(3));
    touch("end");
    await until("one watchdog and the witness of signals are left", () => children().length === 2);
    children().forEach(({ pid }) => process.kill(pid, "SIGKILL"));
    await client.enqueue("{q}/", 4);
    await until("the next job runs", () => read("log") === "run\n".repeat(4));
  });

  // This test must be the last one. The command waits only a second for the holder of the lock,
  // and the start of another test's server can block this process for longer.
  test("lock does not report success if the lock was lost unnoticed", async (context) => {
    const { server, start, read, touch } = await setUp(context);
    const script = "echo run > log; until [ -f end ]; do sleep 0.05; done";
    const { ended } = start("lock L --ttl 1h", script);
    await until("the command runs", () => read("log") !== "");
    await server.service.advance(2 * 3_600_000);
    touch("end");
    assert.deepEqual(await ended, [4, null]);
  });
});

test("ps reports this process", { skip: spawnSync("ps").status !== 0 }, () => {
  const own = listWithPs().find(({ pid }) => pid === process.pid);
  assert.equal(own?.parent, process.ppid);
  assert.ok(Number.isFinite(own.start));
});
