import assert from "node:assert/strict";
import { fork, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import type { PeerCredentials } from "../../cluster/transport/credentials.ts";
import { NodeId } from "../../cluster/types.ts";
import { largeFrame, numberedFrame } from "../support/frames.ts";
import { newAuthority, secretCredentials, startGrpc, tlsCredentials } from "./grpc-harness.ts";
import { connect, type TestNode } from "./harness.ts";
import { startProxy } from "./proxy.ts";

const script = fileURLToPath(new URL("peer-process.ts", import.meta.url));

/**
 * Starts a node in another process and connects it to `node`. The process is killed at the end of
 * the test.
 */
async function startProcess(t: TestContext, id: string, node: TestNode): Promise<ChildProcess> {
  const child = fork(script, [id, node.id, node.address]);
  t.after(() => child.kill("SIGKILL"));
  const [{ address }] = await once(child, "message");
  node.transport.setPeers([{ id: NodeId(id), address: String(address) }]);
  await node.until("the connection", () => isConnected(node, id));
  // The dialler counts as connected first. A frame shows that the other end is connected, too.
  assert.equal(node.transport.send(NodeId(id), numberedFrame(0)), true);
  await once(child, "message");
  return child;
}

function isConnected(node: TestNode, id: string): boolean {
  return node.transport.status().get(NodeId(id))?.isConnected ?? false;
}

// After a broken connection, the node with the smaller id dials and the other one only probes. n5
// must notice the end of the process in both roles.
for (const id of ["n1", "n9"]) {
  test(`a killed process is reported as gone, and never as lost (${id} dies, n5 reports)`, async (t) => {
    // On a busy machine, a killed process can keep its port for longer than the default time.
    const node = await startGrpc(t, { id: "n5" }, { evidenceMs: 10_000 });
    const child = await startProcess(t, id, node);
    node.events.length = 0;
    child.kill("SIGKILL");
    await node.until("the break", () => node.events.some(({ type }) => type === "problem"));
    const brokeMs = performance.now();
    await node.until("the evidence", () => node.events.some(({ type }) => type === "gone"));
    t.diagnostic(`evidence ${(performance.now() - brokeMs).toFixed(1)} ms after the break`);
    assert.equal(node.events.filter(({ type }) => type === "lost").length, 0);
  });
}

test("a paused process is not gone, the data for it is limited, and it receives the data when it resumes", async (t) => {
  const queueBytesMax = 8 * 2 ** 20;
  const node = await startGrpc(t, { id: "n5" }, { queueBytesMax });
  const child = await startProcess(t, "n9", node);
  child.kill("SIGSTOP");
  t.after(() => child.kill("SIGCONT"));
  const to = NodeId("n9");
  const epochs: number[] = [];
  child.on("message", ({ epoch }: { epoch: number }) => epochs.push(epoch));
  let sent = 0;
  while (node.transport.send(to, largeFrame(sent, 500_000))) {
    sent++;
    assert.ok(sent < 1_000, "the queue must have a limit");
    await new Promise((resolve) => setImmediate(resolve));
  }
  const status = node.transport.status().get(to);
  assert.ok(status !== undefined);
  assert.ok(status.queuedBytes <= queueBytesMax, `${status.queuedBytes} bytes are queued`);
  assert.equal(status.droppedFrames, 1);
  assert.equal(isConnected(node, "n9"), true);
  child.kill("SIGCONT");
  while (epochs.length < sent) {
    await once(child, "message");
  }
  assert.deepEqual(
    epochs,
    Array.from({ length: sent }, (_, epoch) => epoch),
  );
  assert.equal(node.transport.send(to, numberedFrame(1)), true);
});

test("a live peer is lost when its connection is reset, not gone, and connects again", async (t) => {
  const n1 = await startGrpc(t, { id: "n1" });
  const n2 = await startGrpc(t, { id: "n2" });
  const proxy = await startProxy(t, n2.address);
  n1.transport.setPeers([{ id: n2.id, address: proxy.address }]);
  n2.transport.setPeers([{ id: n1.id, address: "127.0.0.1:1" }]);
  await Promise.all([n1.untilConnected(n2), n2.untilConnected(n1)]);
  for (let round = 1; round <= 3; round++) {
    proxy.cut();
    await n1.until("the loss", () => n1.count("lost", n2) === round);
    await n1.until("the return", () => n1.count("connected", n2) === round + 1);
    await n2.until("the return", () => n2.count("connected", n1) === round + 1);
  }
  assert.equal(n1.count("gone", n2), 0);
});

test("a silent peer is lost after the keepalive timeout, and connects again", async (t) => {
  const limits = { keepaliveMs: 100, keepaliveTimeoutMs: 100, probeTimeoutMs: 200 };
  const n1 = await startGrpc(t, { id: "n1" }, limits);
  const n2 = await startGrpc(t, { id: "n2" }, limits);
  const proxy = await startProxy(t, n2.address);
  n1.transport.setPeers([{ id: n2.id, address: proxy.address }]);
  n2.transport.setPeers([{ id: n1.id, address: "127.0.0.1:1" }]);
  await n1.untilConnected(n2);
  proxy.swallow(true);
  await n1.until("the loss", () => n1.count("lost", n2) === 1);
  await n1.until("silence", () => /: silent/.test(n1.problemWith(n2) ?? ""));
  assert.equal(n1.count("gone", n2), 0);
  proxy.swallow(false);
  await n1.untilConnected(n2);
});

/** Connects two nodes through proxies, without pings. n1 has dialled. */
async function startProxied(t: TestContext, credentials?: PeerCredentials) {
  const limits = { keepaliveMs: 3_600_000, stallProbeMs: 100 };
  const n1 = await startGrpc(t, { id: "n1" }, limits, credentials);
  const n2 = await startGrpc(t, { id: "n2" }, limits, credentials);
  const proxy = await startProxy(t, n2.address);
  n1.transport.setPeers([{ id: n2.id, address: proxy.address }]);
  n2.transport.setPeers([{ id: n1.id, address: "127.0.0.1:1" }]);
  await Promise.all([n1.untilConnected(n2), n2.untilConnected(n1)]);
  return { n1, n2, proxy };
}

function keepSuspecting(t: TestContext, node: TestNode, peer: string): () => void {
  const timer = setInterval(() => node.transport.suspect?.(NodeId(peer)), 10);
  t.after(() => clearInterval(timer));
  return () => clearInterval(timer);
}

const protections = {
  "no protection": () => Promise.resolve(undefined),
  "a secret": () => Promise.resolve(secretCredentials(["s"])),
  TLS: async () => tlsCredentials(await newAuthority(), ["n1", "n2"]),
};

for (const [protection, credentials] of Object.entries(protections)) {
  for (const end of ["dialler", "acceptor"]) {
    test(`the ${end} replaces a stalled connection with ${protection}`, async (t) => {
      const { n1, n2, proxy } = await startProxied(t, await credentials());
      proxy.throttle(0);
      const [own, peer] = end === "dialler" ? [n1, n2] : [n2, n1];
      const stop = keepSuspecting(t, own, peer.id);
      await own.until("the new stream", () => own.count("connected", peer) === 2);
      stop();
      await peer.until("the new stream", () => peer.count("connected", own) === 2);
      assert.equal(own.count("gone", peer) + peer.count("gone", own), 0);
      assert.equal(own.transport.status().get(peer.id)?.breaks, 1);
    });
  }

  test(`a connection with ${protection} stays while large frames arrive slowly`, async (t) => {
    const { n1, n2, proxy } = await startProxied(t, await credentials());
    proxy.throttle(200);
    for (const [own, peer] of [[n1, n2] as const, [n2, n1] as const]) {
      own.transport.send(peer.id, largeFrame(0, 500_000));
      keepSuspecting(t, own, peer.id);
    }
    await delay(1000);
    assert.deepEqual([n1.count("connected", n2), n2.count("connected", n1)], [1, 1]);
  });
}

test("a paused process keeps its connection, although it is suspected", async (t) => {
  const node = await startGrpc(t, { id: "n5" }, { stallProbeMs: 20, probeTimeoutMs: 50 });
  const child = await startProcess(t, "n9", node);
  child.kill("SIGSTOP");
  const stop = keepSuspecting(t, node, "n9");
  await delay(500);
  stop();
  await delay(100);
  child.kill("SIGCONT");
  await delay(300);
  assert.equal(node.transport.status().get(NodeId("n9"))?.reconnects, 0);
});

test("a lost peer is gone when its process ends later", async (t) => {
  const n1 = await startGrpc(t, { id: "n1" });
  const n2 = await startGrpc(t, { id: "n2" });
  await connect(n1, n2);
  n2.transport.setPeers([]);
  await n1.until("the loss", () => n1.count("lost", n2) === 1);
  await n2.transport.stop();
  await n1.until("the better evidence", () => n1.count("gone", n2) === 1);
  assert.deepEqual(
    n1.events.filter(({ type }) => type === "lost" || type === "gone").map(({ type }) => type),
    ["lost", "gone"],
  );
});

test("after a stop, nothing keeps the process running", async () => {
  const child = fork(script, ["exit"]);
  const [code] = await once(child, "exit");
  assert.equal(code, 0);
});
