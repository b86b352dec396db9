// The command without addresses, and scripted nodes at the ports of a development cluster.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import { freePorts, startCluster } from "../support/cluster.ts";
import { environmentIn, launchFlotilla, localPortsAt } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { forward, passOn } from "../support/proxy.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { startNode, untilLearned } from "./scripted-members.ts";

/** Returns four ports in place of 8080 to 8083, and a way to start the command that uses them. */
async function machineOf(context: TestContext) {
  const first = await freePorts(4);
  const ports = [0, 1, 2, 3].map((at) => first + at);
  const env = { ...environmentIn(await temporaryDirectory(context)), ...localPortsAt(ports) };
  const start = (...words: string[]) => launchFlotilla(context, words, { env });
  return { ports, start };
}

test("a watch turns to another local node, and passes over other clusters", async (context) => {
  const { ports, start } = await machineOf(context);
  const first = await startNode(context, ports[1], "own", "n1");
  const foreign = await startNode(context, ports[2], "other", "n2");
  const watch = start("watch", "a");
  await watch.says("own/n1", limits.settleMs);
  const late = await startNode(context, ports[0], "other", "n1");
  first.stop();
  await eventually("another look", limits.settleMs, async () => foreign.paths.length > 2 || null);
  await startNode(context, ports[3], "own", "n3");
  await watch.says("own/n3", limits.settleMs);
  assert.deepEqual([...new Set(foreign.paths)], ["/v1/cluster"]);
  assert.deepEqual(late.paths, []);
});

test("a watch leaves a port that another cluster has taken", async (context) => {
  const { ports, start } = await machineOf(context);
  const first = await startNode(context, ports[1], "own", "n1");
  const second = await startNode(context, ports[2], "own", "n2");
  const watch = start("watch", "a");
  await watch.says("own/n1", limits.settleMs);
  first.stop();
  await watch.says("own/n2", limits.settleMs);
  second.stop();
  const foreign = await startNode(context, ports[2], "other", "n2");
  const isRefused = async () => foreign.refused.includes("/v1/watch") || null;
  await eventually("a refusal", limits.settleMs, isRefused);
  await startNode(context, ports[3], "own", "n3");
  await watch.says("own/n3", limits.settleMs);
  assert.doesNotMatch(watch.said, /other\/n2/);
});

test("a watch stays with its cluster when another one takes the first port", async (context) => {
  const { ports, start } = await machineOf(context);
  const first = await startNode(context, ports[1], "own", "n1");
  const second = await startNode(context, ports[2], "own", "n2");
  const watch = start("watch", "a");
  await untilLearned(first);
  first.stop();
  await watch.says("own/n2", limits.settleMs);
  const foreign = await startNode(context, ports[1], "other", "n1");
  second.dropWatches();
  const hasLooked = async () => foreign.paths.includes("/v1/cluster") || null;
  await eventually("a look at the first port", limits.settleMs, hasLooked);
  await startNode(context, ports[3], "own", "n3");
  await watch.says("own/n3", limits.settleMs);
  assert.doesNotMatch(watch.said, /other\/n1/);
});

test("a watch follows a cluster that is founded again at the same ports", async (context) => {
  const { ports, start } = await machineOf(context);
  const first = await startNode(context, ports[1], "own", "n1");
  const second = await startNode(context, ports[2], "own", "n2");
  const watch = start("watch", "a");
  await untilLearned(first);
  first.stop();
  second.stop();
  await startNode(context, ports[1], "fresh", "n1");
  await startNode(context, ports[2], "fresh", "n2");
  await watch.says("fresh/n", limits.settleMs);
});

test("a watch learns of the other nodes although its own was starting", async (context) => {
  const { ports, start } = await machineOf(context);
  const first = await startNode(context, ports[1], "own", "n1");
  const second = await startNode(context, ports[2], "own", "n2");
  const nodes = first.view.nodes.splice(0);
  const watch = start("watch", "a");
  await watch.says("own/n1", limits.settleMs);
  first.view.nodes.push(...nodes);
  // A complete list is renewed after 30 seconds.
  await eventually("a request to n2", 20_000, async () => second.paths.length > 0 || null);
  first.stop();
  await watch.says("own/n2", limits.settleMs);
});

test("without TLS, a token goes to no guessed port", async (context) => {
  const { ports, start } = await machineOf(context);
  const first = await startNode(context, ports[1], "own", "n1");
  const other = await startNode(context, ports[2], "own", "n2");
  start("watch", "a", "--token", "secret");
  await untilLearned(first);
  assert.deepEqual(other.paths, []);
});

test("a command that has a node at the usual port asks no other port", async (context) => {
  const { ports, start } = await machineOf(context);
  const first = await startNode(context, ports[0], "own", "n1");
  const other = await startNode(context, ports[1], "own", "n2");
  start("watch", "a");
  await untilLearned(first);
  assert.deepEqual(other.paths, []);
});

test("a write whose answer is lost is not repeated in another cluster", async (context) => {
  const { ports, start } = await machineOf(context);
  const own = await startNode(context, ports[0], "own", "n1");
  const other = await startNode(context, ports[1], "other", "n1");
  const put = start("put", "a", "1", "--timeout", "3s");
  assert.notEqual((await put.ended)[0], 0);
  assert.match(put.said, /may have|unknown/);
  assert.deepEqual([own.paths, other.paths], [["/v1/kv/a"], []]);
});

test("a wait that begins before any port is open finds the cluster", async (context) => {
  const { ports, start } = await machineOf(context);
  const wait = start("status", "--wait", "healthy");
  const { urls } = await startCluster(context);
  await wait.says("Waiting: unreachable", limits.settleMs);
  const relay = createServer((incoming, response) => {
    void forward(urls[0], incoming, response).then(passOn(response));
  });
  context.after(() => relay.close().closeAllConnections());
  relay.listen(ports[2], "127.0.0.1");
  assert.deepEqual(await wait.ended, [0, null], wait.said);
});

test("compact reaches the nodes that advertise other addresses", async (context) => {
  const { ports, start } = await machineOf(context);
  const nodes = await Promise.all(
    [1, 2, 3].map((at) => startNode(context, ports[at], "own", `n${at}`)),
  );
  await start("compact").ended;
  assert.deepEqual(
    nodes.map(({ paths }) => paths.includes("/v1/compaction")),
    [true, true, true],
  );
});

test("a backup waits for a node that starts later", async (context) => {
  const { ports, start } = await machineOf(context);
  const backup = start("backup", await temporaryDirectory(context));
  await setTimeout(2000);
  const node = await startNode(context, ports[2], "own", "n2");
  await backup.ended;
  assert.ok(node.paths.includes("/v1/backups"), backup.said);
});

test("compact does not succeed at a node that does not know its cluster yet", async (context) => {
  const { ports, start } = await machineOf(context);
  const node = await startNode(context, ports[1], "", "n1");
  node.view.nodes.length = 0;
  const compact = start("compact", "--timeout", "2s");
  assert.deepEqual(await compact.ended, [5, null], compact.said);
  assert.match(compact.said, /has not joined a cluster yet/);
});

test("a wait does not turn to another cluster at the first port", async (context) => {
  const { ports, start } = await machineOf(context);
  const first = await startNode(context, ports[1], "own", "n1");
  await startNode(context, ports[2], "own", "n2");
  start("status", "--wait", "healthy");
  await untilLearned(first);
  first.stop();
  const foreign = await startNode(context, ports[1], "other", "n1");
  const isRefused = async () => foreign.refused.includes("/v1/cluster") || null;
  await eventually("a refusal of the survey", limits.settleMs, isRefused);
});
