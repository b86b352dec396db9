// Runs alone, because it overloads the machine on purpose.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { connect, type Socket } from "node:net";
import { test } from "node:test";
import { planFiles } from "../../server/base/budget/open-files.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

const filesMax = 400;
const skip = spawnSync("prlimit", ["--version"]).status === 0 ? false : "prlimit is missing";

/** Runs in the node's process before its own code. */
const lowerLimit = `import { execFileSync } from "node:child_process";
execFileSync("prlimit", ["--pid", String(process.pid), "--nofile=${filesMax}"]);`;

/** Opens a connection and writes a key. Returns the status, or "closed" if no answer arrives. */
async function write(url: string, localAddress: string, sockets: Socket[]): Promise<string> {
  const socket = connect({ host: "127.0.0.1", port: Number(new URL(url).port), localAddress });
  sockets.push(socket);
  socket.on("error", () => {});
  socket.write("PUT /v1/kv/key HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx");
  return Promise.race([
    once(socket, "data").then(([bytes]) => String(bytes).split(" ")[1] ?? ""),
    once(socket, "close").then(() => "closed"),
  ]).catch(() => "closed");
}

test("clients cannot use up the files that a node may open", { skip }, async (context) => {
  const flag = `--import=data:text/javascript,${encodeURIComponent(lowerLimit)}`;
  const { cluster, urls } = await startCluster(context, {
    nodes: 1,
    shards: 1,
    nodeFlagsOf: () => [flag],
  });
  const [url = ""] = urls;
  const sockets: Socket[] = [];
  context.after(() => sockets.forEach((socket) => socket.destroy()));
  const flood = async (address: string, count: number): Promise<string[]> => {
    const statuses: string[] = [];
    while (statuses.length < count) {
      statuses.push(await write(url, address, sockets));
    }
    return statuses;
  };

  const first = await flood("127.0.0.66", filesMax);
  assert.equal(first.filter((status) => status.startsWith("2")).length, 100);
  assert.ok(first.includes("429"));
  const second = await flood("127.0.0.67", 100);
  assert.equal(second[0], "200", "another client is still served");
  assert.ok((await flood("127.0.0.68", 100)).includes("503"));

  const peerPort = Number(cluster.nodes[0]?.peer.split(":")[1]);
  const callers = Array.from({ length: filesMax }, () => connect(peerPort, "127.0.0.1"));
  sockets.push(...callers.map((socket) => socket.on("error", () => {}).resume()));
  await eventually("the peer port closes surplus connections", limits.stepMs, async () =>
    callers.filter(({ closed }) => !closed).length === planFiles(filesMax).peerPort.acceptedMax
      ? true
      : null,
  );

  sockets.splice(0).forEach((socket) => socket.destroy());
  await eventually("the first client is served again", limits.settleMs, async () =>
    (await write(url, "127.0.0.66", sockets)) === "200" ? true : null,
  );
});

test("a node keeps 2,000 files from clients, or half of its files if that is less", () => {
  const connections = [1024, 4096, Infinity].map((files) => planFiles(files).connectionsMax);
  assert.deepEqual(connections, [512, 2096, Infinity]);
});

test("tables that need an open file never take one from clients", () => {
  assert.equal(planFiles(4096).tablesMax, 16);
  const { tablesMax, connectionsMax } = planFiles(16_384);
  assert.deepEqual([tablesMax, connectionsMax], [16 + 2048, 16_384 - 2000 - 2048]);
});
