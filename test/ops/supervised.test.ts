import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { readdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { NodeToken } from "../../server/base/access/node-token.ts";
import { untilFindings } from "../support/calm.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const main = join(import.meta.dirname, "../../server/main.ts");
/** A network of its own has only loopback, so a node can listen on all addresses there. */
const isolation = [
  "--net",
  "--pid",
  "--fork",
  "--kill-child",
  "sh",
  "-c",
  'ip link set lo up && exec "$@"',
  "sh",
];
const skip =
  spawnSync("unshare", [...isolation, "true"]).status !== 0 && "needs root, unshare and ip";

test(
  "as process 1, a node that listens on :: and waits for other founders ends at SIGTERM",
  { skip },
  async (t) => {
    const flags = [
      `--data=${await temporaryDirectory(t)}`,
      ..."--http-host=:: --peer-host=:: --insecure --peer-insecure".split(" "),
      "--initial-cluster=n1=[::1]:7080,n2=[::1]:7081",
    ];
    const child = spawn("unshare", [...isolation, process.execPath, main, ...flags]);
    t.after(() => child.kill("SIGKILL"));
    let log = "";
    child.stdout.on("data", (chunk) => (log += String(chunk)));
    const ended = once(child, "close");
    await eventually("the wait for n2", limits.settleMs, () =>
      Promise.resolve(log.includes("waiting for the other nodes") || child.exitCode),
    );
    assert.equal(child.exitCode, null, log);
    process.kill(Number(await readFile(`/proc/${child.pid}/task/${child.pid}/children`, "utf8")));
    assert.deepEqual(await ended, [0, null]);
    assert.match(log, /stopping before the node has started/);
  },
);

test("with --idle-when-removed, a removed node idles, also after a restart, and can join again", async (t) => {
  const { cluster, urls, lines, directory } = await startCluster(t, {
    nodes: 2,
    founders: 1,
    shards: 1,
    replicationFactor: 1,
    flags: ["--idle-when-removed"],
  });
  const idles = async () => {
    await eventually("the message of the removed node", limits.settleMs, () =>
      Promise.resolve(lines.find((line) => /^n2 .*idles.*To join again/.test(line)) ?? null),
    );
    await assert.rejects(fetch(`${urls[1]}/livez`));
  };
  const stops = async () => {
    assert.notEqual(cluster.nodes[1]?.pid, null);
    await cluster.stop("n2");
    assert.ok(lines.splice(0).includes("n2 ended: exit code 0"));
  };
  await untilFindings(urls[0] ?? "", "no_redundancy shards_recommended backup_missing");
  const removal = await fetch(`${urls[0]}/v1/nodes/n2`, { method: "DELETE" });
  assert.equal(removal.status, 202, await removal.text());
  await idles();
  await eventually("the end of the removal", limits.settleMs, async () => {
    const { nodes } = (await (await fetch(`${urls[0]}/v1/cluster`)).json()) as { nodes: unknown[] };
    return nodes.length === 1 || null;
  });
  await stops();
  await cluster.restart("n2");
  await idles();
  await stops();
  await rm(join(directory, "n2"), { recursive: true });
  await cluster.restart("n2");
  await cluster.ready(limits.settleMs);
});

test("a program beside a node removes it with the node's token, and the node joins again", async (t) => {
  const folder = await temporaryDirectory(t);
  const first = "a".repeat(32);
  await writeFile(join(folder, "first"), first);
  const { cluster, urls, lines, directory } = await startCluster(t, {
    nodes: 2,
    founders: 1,
    shards: 1,
    replicationFactor: 1,
    flags: ["--rejoin-when-removed", `--bootstrap-token-file=${join(folder, "first")}`],
    flagsOf: (id) => [`--node-token-file=${join(folder, id)}`],
  });
  const own = (await readFile(join(folder, "n2"), "utf8")).trim();
  assert.equal((await stat(join(folder, "n2"))).mode & 0o777, 0o600);
  const send = (request: string, token = own, url = urls[1]): Promise<Response> => {
    const [method = "", path] = request.split(" ");
    return fetch(`${url}${path}`, { method, headers: { authorization: `Bearer ${token}` } });
  };
  for (const request of [
    "GET /v1/kv/a",
    "PUT /v1/kv/a",
    "GET /v1/users",
    "DELETE /v1/jobs/1",
    "DELETE /v1/nodes/n1",
    "POST /v1/nodes/n1/drain",
  ]) {
    assert.equal((await send(request)).status, 401, request);
  }
  assert.equal((await send("GET /v1/cluster", own, urls[0])).status, 401);
  assert.equal((await send("GET /v1/cluster", `${own}a`)).status, 401);
  for (const request of [
    "GET /v1/cluster",
    "GET /v1/nodes/can-stop?id=n2",
    "POST /v1/nodes/n2/drain",
    "GET /v1/jobs/1",
    "POST /v1/nodes/n2/undrain",
    "DELETE /v1/nodes/n2",
  ]) {
    assert.ok((await send(request)).ok, request);
  }
  const untilMembers = (count: number) =>
    eventually(`${count} members`, limits.settleMs, async () => {
      const answer = await send("GET /v1/cluster", first, urls[0]);
      return ((await answer.json()) as { nodes: unknown[] }).nodes.length === count || null;
    });
  await untilMembers(1);
  await eventually("the end of n2", limits.settleMs, () =>
    Promise.resolve(lines.includes("n2 ended: exit code 0") || null),
  );
  const [aside = "", ...rest] = await readdir(join(directory, "n2"));
  assert.deepEqual(rest, []);
  await stat(join(directory, "n2", aside, "store/CURRENT"));
  await cluster.restart("n2");
  await untilMembers(2);
  assert.equal((await send("GET /v1/cluster")).status, 401);

  // A node that was removed while it was stopped learns that at its next start.
  await cluster.stop("n2");
  assert.ok((await send("DELETE /v1/nodes/n2", first, urls[0])).ok);
  await untilMembers(1);
  await cluster.restart("n2");
  await eventually("a second folder with old files", limits.settleMs, async () =>
    /^removed-\d+,removed-\d+$/.exec((await readdir(join(directory, "n2"))).join()),
  );
});

test("the token of a node replaces no other file", async (t) => {
  const path = join(await temporaryDirectory(t), "token");
  await writeFile(path, "another secret");
  await assert.rejects(NodeToken.write(path, NodeId("n1")), /contains something else/);
  assert.equal(await readFile(path, "utf8"), "another secret");
});
