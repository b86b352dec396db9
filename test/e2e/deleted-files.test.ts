import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { cpSync, existsSync, globSync, mkdirSync, readFileSync } from "node:fs";
import { renameSync, rmSync, statSync, truncateSync, writeFileSync } from "node:fs";
import { join, matchesGlob } from "node:path";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Flotilla } from "../../client/index.ts";
import { finalExitCode } from "../../cluster/daemon/service-manager.ts";
import { Client } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { type Machine, newMachine, startNode } from "../support/daemon.ts";
import { damage, largestTable } from "../support/damaged-table.ts";
import { until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

/**
 * What follows the deletion of each kind of file below a single node. It `goes on`, or it stops.
 * Its next start then is `whole`, or it `refuses`.
 */
const kinds = {
  "flotilla.json": "whole",
  starts: "whole",
  "{store,log}/*.log": "whole",
  "store/*.log": "whole",
  "log/*.log": "whole",
  "store/MANIFEST-*": "whole",
  "log/MANIFEST-*": "whole",
  "store/CURRENT": "whole",
  "log/CURRENT": "whole",
  "store/LOCK": "whole",
  "log/LOCK": "whole",
  "store/*.ldb": "whole",
  "store/held/*": "whole",
  "store/held": "whole",
  "log/*.ldb": "refuses",
  "payloads/*.payloads": "refuses",
  payloads: "refuses",
  store: "refuses",
  log: "refuses",
  "*": "refuses",
  ".": "refuses",
  "{witness,seen,terms,peers,voters,reserve}": "goes on",
  "*.{garbage,new}": "goes on",
  "{store,log}/LOG{,.old}": "goes on",
  // With damage, the node needs one of these two. A test below has that case.
  "{damaged,damaged.keys}": "goes on",
  // These belong to other nodes, which guard them.
  "{processes,removed-*}": "goes on",
} as const;

/** Three rounds of the node's check. */
const noticeMs = 1500;
const stopLine = /was deleted, moved or replaced while the node ran/;

function remove(data: string, pattern: string): number {
  const paths = pattern === "." ? [pattern] : globSync(pattern, { cwd: data });
  paths.forEach((path) => rmSync(join(data, path), { recursive: true, force: true }));
  return paths.length;
}

/** A single node with the values that it has acknowledged. */
async function start(machine: Machine, data: string, values: Map<string, string>) {
  const node = await startNode(machine, ["--data", data], { isManaged: true });
  const client = new Client([node.url]);
  const put = async (bytes: number): Promise<boolean> => {
    const [key, value] = [`k${values.size}`, randomBytes(bytes / 2).toString("hex")];
    const answer = await client.put(0, key, value).catch(() => null);
    return answer?.status === 201 && values.set(key, value).has(key);
  };
  return {
    ...node,
    client,
    put,
    /** Writes a small and a large value, so that each log and a payload file have some. */
    async write(): Promise<void> {
      await node.ready();
      assert.ok((await put(1000)) && (await put(100_000)));
      await delay(noticeMs / 2);
    },
    /** Writes until the node has stopped for a lost file, and resolves to its exit code. */
    async stops(): Promise<unknown> {
      await until("the node stops", async () => !(await put(10)));
      const code = await node.ended;
      assert.match(node.output(), stopLine);
      return code;
    },
    async compact(): Promise<void> {
      await using flotilla = new Flotilla({ endpoints: [node.url], timeout: limits.settleMs });
      assert.equal((await flotilla.compact())[0]?.ok, true);
    },
    async stop(): Promise<void> {
      node.child.kill();
      assert.equal(await node.ended, 0, node.output());
    },
  };
}

/** Starts a node again, and fails if it gives a wrong answer for an acknowledged write. */
async function outcomeOf(machine: Machine, data: string, values: Map<string, string>) {
  const node = await start(machine, data, values);
  if (!(await node.ready().catch(() => false))) {
    assert.equal(await node.ended, finalExitCode, node.output());
    assert.match(node.output(), /too few other nodes/i);
    return "refuses";
  }
  let outcome = "whole";
  for (const [key, value] of values) {
    const { text } = await node.client.get(0, key);
    outcome = text === value ? outcome : "damaged";
    assert.ok(text === value || text.includes('"code":"damaged"'), `${key}: ${text.slice(0, 200)}`);
  }
  await node.stop();
  return outcome;
}

test("a single node whose files are deleted", { concurrency: 3 }, async (context) => {
  const machine = await newMachine(context);
  const template = join(machine.folder, "template");
  const first = new Map<string, string>();
  const founder = await start(machine, template, first);
  await founder.write();
  await founder.compact();
  await founder.stop();
  let copies = 0;
  const running = async () => {
    const data = join(machine.folder, `copy-${++copies}`);
    const values = new Map(first);
    cpSync(template, data, { recursive: true });
    const node = await start(machine, data, values);
    await node.write();
    return { node, data, restart: () => outcomeOf(machine, data, values) };
  };
  const cases: Promise<void>[] = [];
  const add = (name: string, run: () => Promise<void>) => cases.push(context.test(name, run));

  add("has no kind of file that this test does not know", async () => {
    const { node, data } = await running();
    const readme = readFileSync(new URL("../../storage/directory/README.md", import.meta.url));
    const listed = /```\n([^]*?)```/.exec(String(readme))?.[1]?.match(/^[^\s/]+/gm) ?? [];
    const patterns = Object.keys(kinds).filter((pattern) => pattern !== "*");
    const isUnknown = (path: string) => !patterns.some((pattern) => matchesGlob(path, pattern));
    assert.ok(listed.includes("witness"));
    assert.deepEqual([...globSync("**/*", { cwd: data }), ...listed].filter(isUnknown), []);
    await node.stop();
  });

  add("goes on without the files that no write rests on", async () => {
    const { node, data, restart } = await running();
    const harmless = Object.entries(kinds).filter(([, outcome]) => outcome === "goes on");
    assert.ok(harmless.reduce((sum, [pattern]) => sum + remove(data, pattern), 0) > 5);
    await delay(noticeMs);
    await node.write();
    node.child.kill("SIGKILL");
    await node.ended;
    assert.equal(await restart(), "whole");
  });

  for (const [pattern, outcome] of Object.entries(kinds).filter(([, it]) => it !== "goes on")) {
    add(`stops without ${pattern}, and its next start ends as "${outcome}"`, async () => {
      const { node, data, restart } = await running();
      assert.ok(remove(data, pattern) > 0);
      assert.equal(await node.stops(), 1);
      assert.equal(await restart(), outcome);
    });
  }

  add("loses nothing when its logs are rotated", async () => {
    const { node, data, restart } = await running();
    for (const path of globSync(join(data, "*/*.log"))) {
      renameSync(path, `${path}.1`);
      writeFileSync(path, "");
    }
    await node.stops();
    assert.equal(await restart(), "whole");
  });

  add("knows of the loss when its logs are emptied, even without the witness", async () => {
    const { node, data, restart } = await running();
    remove(data, "witness");
    globSync(join(data, "*/*.log")).forEach((path) => truncateSync(path));
    await node.stops();
    assert.equal(await restart(), "refuses");
  });

  add("notices a log that is emptied right after its first write", async () => {
    const data = join(machine.folder, "young-logs");
    cpSync(template, data, { recursive: true });
    const node = await start(machine, data, new Map(first));
    await node.ready();
    globSync(join(data, "*/*.log")).forEach((path) => truncateSync(path));
    await node.stops();
  });

  add("loses nothing when it is stopped right after a clean-up of *.log", async () => {
    const { node, data, restart } = await running();
    remove(data, "*/*.log");
    node.child.kill();
    assert.equal(await node.ended, 1);
    assert.equal(await restart(), "whole");
  });

  add("founds no empty cluster after the parent of its directory was deleted", async () => {
    const data = join(machine.folder, "parent", "data");
    const values = new Map<string, string>();
    const node = await start(machine, data, values);
    await node.write();
    remove(machine.folder, "parent");
    await node.stops();
    assert.equal(await outcomeOf(machine, data, values), "refuses");
  });

  add("leaves the place of a moved directory free, and asks for no restart", async () => {
    const { node, data, restart } = await running();
    renameSync(data, `${data}-moved`);
    assert.equal(await node.stops(), finalExitCode);
    assert.ok(!existsSync(data));
    renameSync(`${data}-moved`, data);
    assert.equal(await restart(), "whole");
  });

  add("does not serve from an old copy that has replaced its directory", async () => {
    const { node, data, restart } = await running();
    cpSync(template, `${data}-old`, { recursive: true });
    renameSync(data, `${data}-moved`);
    renameSync(`${data}-old`, data);
    await node.stops();
    assert.equal(await restart(), "refuses");
  });

  add("writes nothing into the directory of another node", async () => {
    const { node, data } = await running();
    remove(data, ".");
    mkdirSync(data);
    writeFileSync(join(data, "flotilla.json"), '{"instanceId": "other"}');
    assert.equal(await node.stops(), finalExitCode);
    assert.deepEqual(globSync("*", { cwd: data }), ["flotilla.json"]);
  });

  add("keeps the last record of the keys that damage has destroyed", async () => {
    const data = join(machine.folder, "damaged-node");
    const values = new Map<string, string>();
    const intact = await start(machine, data, values);
    await intact.ready();
    while (values.size < 100) {
      assert.ok(await intact.put(1000));
    }
    await intact.compact();
    await intact.stop();
    await damage(await largestTable(data));
    const node = await start(machine, data, values);
    await node.ready();
    assert.equal(remove(data, "damaged"), 1);
    await delay(noticeMs);
    assert.equal(node.child.exitCode, null);
    assert.ok(statSync(join(data, "damaged.keys")).size > 0);
    remove(data, "damaged.keys");
    assert.equal(await node.ended, 1);
    assert.equal(await outcomeOf(machine, data, values), "damaged");
  });
  await Promise.all(cases);
});

test("three nodes whose files are deleted", async (context) => {
  const { cluster, urls, directory } = await startCluster(context, { shards: 1, onExit() {} });
  const client = new Client(urls);
  const loses = async (ids: readonly string[], pattern: string): Promise<void> => {
    await client.sendUntilAnswered(0, "/v1/kv/a", { method: "PUT", body: pattern });
    await delay(noticeMs);
    ids.forEach((id) => remove(join(directory, id), pattern));
    const nodes = cluster.nodes.filter(({ id }) => ids.includes(id));
    await until("the nodes stop", () => nodes.every(({ pid }) => pid === null));
    for (const id of ids) {
      await cluster.restart(id);
    }
  };
  const valueOn = async (node: number) =>
    (await client.sendUntilAnswered(node, "/v1/kv/a", {})).text;

  await context.test("lose nothing to a clean-up of *.log on all of them", async () => {
    await loses(["n1", "n2", "n3"], "*/*.log");
    assert.equal(await valueOn(0), "*/*.log");
  });

  await context.test("restore the node whose directory is gone", async () => {
    await loses(["n3"], ".");
    await cluster.ready(limits.settleMs);
    await until("n1 may stop", async () =>
      (await client.send(0, "/v1/nodes/can-stop?id=n1")).text.includes('"can_stop":true'),
    );
    assert.equal(await valueOn(2), ".");
  });

  await context.test("form no majority of two nodes whose directories are gone", async () => {
    await cluster.stop("n1");
    const ids = ["n2", "n3"];
    ids.forEach((id) => remove(join(directory, id), "."));
    await until("the nodes stop", () => cluster.nodes.every(({ pid }) => pid === null));
    for (const id of ids) {
      await cluster.restart(id);
    }
    await until("n2 answers", async () => (await client.send(1, "/livez")).status === 200);
    assert.equal((await client.get(1, "a")).status, 503);
  });
});
