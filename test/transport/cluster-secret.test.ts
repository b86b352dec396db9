import assert from "node:assert/strict";
import { once } from "node:events";
import { connect as connectSocket, createServer, type AddressInfo, type Socket } from "node:net";
import { describe, test, type TestContext } from "node:test";
import { ClusterSecret, type ProofInput } from "../../cluster/transport/cluster-secret.ts";
import { peerCredentials, type PeerCredentials } from "../../cluster/transport/credentials.ts";
import { NodeId } from "../../cluster/types.ts";
import { limits } from "../support/limits.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { untilClosed } from "../support/sockets.ts";
import { secretCredentials, startGrpc } from "./grpc-harness.ts";
import { assertTalking, type TestNode } from "./harness.ts";
import { startProxy } from "./proxy.ts";

const none = peerCredentials();
const withA = secretCredentials(["a"]);
const withB = secretCredentials(["b"]);

/** Data that a caller without the secret must not receive. */
const confidential = /cluster-1|instance-of|\.test:/;

async function startPair(
  t: TestContext,
  one: PeerCredentials,
  other: PeerCredentials,
): Promise<[TestNode, TestNode]> {
  return [await startGrpc(t, { id: "n1" }, {}, one), await startGrpc(t, { id: "n2" }, {}, other)];
}

describe("the file of the cluster secret", () => {
  const long = "x".repeat(32);

  test("contains one secret, or two while it is being replaced", () => {
    for (const text of [long, `${long}\n`, `\n ${long}\r\n\n`, `${long}\n${"y".repeat(40)}\n`]) {
      assert.ok(ClusterSecret.parse(text, "f"));
    }
    for (const text of [
      "",
      "\n",
      "too short",
      `${long}\ntoo short`,
      `${long}\n${long}1\n${long}2`,
    ]) {
      assert.throws(() => ClusterSecret.parse(text, "the-file"), /^Error: the-file must contain/);
    }
  });

  test("is never quoted by an error", async () => {
    assert.throws(
      () => ClusterSecret.parse("hunter2", "the-file"),
      (error) => !String(error).includes("hunter2"),
    );
    await assert.rejects(ClusterSecret.read("/nowhere/secret"), /cannot be read from \/nowhere/);
  });
});

test("a proof is valid for one role, two nonces, two nodes and a common secret only", () => {
  const secretOf = (...names: string[]) =>
    ClusterSecret.parse(names.map((name) => name.repeat(32)).join("\n"), "this test");
  const proven: ProofInput = {
    role: "dialler",
    diallerNonce: Buffer.alloc(32, 1),
    acceptorNonce: Buffer.alloc(32, 2),
    from: "n1",
    to: "n2",
  };
  const proofs = secretOf("a").prove(proven);
  assert.equal(secretOf("a").verifies(proven, proofs), true);
  assert.equal(secretOf("b", "a").verifies(proven, proofs), true);
  assert.equal(secretOf("b").verifies(proven, proofs), false);
  assert.equal(secretOf("a").verifies(proven, []), false);
  assert.equal(secretOf("a").verifies(proven, [Buffer.alloc(32), Buffer.alloc(3)]), false);
  const others: Partial<ProofInput>[] = [
    { role: "acceptor" },
    { diallerNonce: proven.acceptorNonce, acceptorNonce: proven.diallerNonce },
    { from: "n2", to: "n1" },
    { from: "n1\nn2", to: "" },
  ];
  for (const other of others) {
    assert.equal(secretOf("a").verifies({ ...proven, ...other }, proofs), false);
  }
});

const introduced = secretCredentials(["a"], false);
/**
 * Each row has the credentials of two nodes during a rolling restart that changes the secret. The
 * two nodes must be able to connect.
 */
const neighbours: readonly [string, PeerCredentials, PeerCredentials][] = [
  ["introducing: first restart under way", none, introduced],
  ["introducing: first restart done", introduced, introduced],
  ["introducing: second restart under way", introduced, withA],
  ["replacing: first restart under way", withA, secretCredentials(["b", "a"])],
  ["replacing: first restart done", secretCredentials(["b", "a"]), secretCredentials(["a", "b"])],
  ["replacing: second restart under way", secretCredentials(["a", "b"]), withB],
];

for (const [moment, one, other] of neighbours) {
  test(`nodes connect while the secret is being changed (${moment})`, async (t) => {
    await assertTalking(...(await startPair(t, one, other)));
  });
}

const strangers: readonly [string, PeerCredentials, RegExp, RegExp][] = [
  ["without a secret", none, /asks for the cluster secret/, /does not ask for the cluster secret/],
  ["with another secret", withB, /cluster secrets differ/, /cluster secrets differ/],
];

for (const [who, credentials, theirProblem, ownProblem] of strangers) {
  test(`a node ${who} receives no data, and both nodes report the reason`, async (t) => {
    const [n1, n2] = await startPair(t, withA, credentials);
    const proxy = await startProxy(t, n1.address);
    n1.transport.setPeers([n2.peer]);
    n2.transport.setPeers([{ id: n1.id, address: proxy.address }]);
    await n2.until("the reason", () => theirProblem.test(n2.problemWith(n1) ?? ""));
    await n1.until("the reason", () => ownProblem.test(n1.problemWith(n2) ?? ""));
    await assert.rejects(n2.transport.hello(proxy.address, n2.helloRequest, 5_000), theirProblem);
    assert.doesNotMatch(proxy.overheard().answered.toString("latin1"), confidential);
    assert.equal(n1.count("connected", n2) + n2.count("connected", n1), 0);
  });
}

test("without a secret, the test above finds readable data", async (t) => {
  const [n1, n2] = await startPair(t, none, none);
  const proxy = await startProxy(t, n1.address);
  await n2.transport.hello(proxy.address, n2.helloRequest, limits.stepMs);
  assert.match(proxy.overheard().answered.toString("latin1"), confidential);
});

/** Starts a server that is not a Flotilla node and passes every connection to `onSocket`. */
async function startImpostor(t: TestContext, onSocket: (socket: Socket) => void): Promise<string> {
  const sockets = new Set<Socket>();
  const server = createServer((socket) => {
    sockets.add(socket.on("error", () => {}));
    onSocket(socket);
  });
  t.after(() => {
    sockets.forEach((socket) => socket.destroy());
    server.close();
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

test("an impostor at a peer's address receives no data", async (t) => {
  const n1 = await startGrpc(t, { id: "n1" }, {}, withA);
  const heard: Buffer[] = [];
  const address = await startImpostor(t, (socket) => {
    socket.on("data", (bytes) => heard.push(bytes));
    socket.write(Buffer.concat([Buffer.from("flotilla"), Buffer.of(32), Buffer.alloc(32, 7)]));
    // Accept any proof, and answer with an invalid one.
    socket.write(Buffer.concat([Buffer.of(33, 1), Buffer.alloc(32, 7)]));
  });
  await assert.rejects(
    n1.transport.hello(address, n1.helloRequest, 5_000),
    /does not know the cluster/,
  );
  n1.transport.setPeers([{ id: NodeId("n2"), address }]);
  const problem = () => n1.transport.status().get(NodeId("n2"))?.problem ?? "";
  await n1.until("the reason", () => /does not know the cluster secret/.test(problem()));
  const all = Buffer.concat(heard).toString("latin1");
  assert.match(all, /n1\nn2/);
  assert.doesNotMatch(all, confidential);
});

test("a recorded proof cannot be used for a second connection", async (t) => {
  const [n1, n2] = await startPair(t, withA, withA);
  const proxy = await startProxy(t, n1.address);
  await n2.transport.hello(proxy.address, n2.helloRequest, limits.stepMs);
  const { asked, answered } = proxy.overheard();
  assert.match(answered.toString("latin1"), confidential);
  const socket = connectSocket(Number(n1.address.split(":")[1]), "127.0.0.1");
  t.after(() => socket.destroy());
  const parts: Buffer[] = [];
  socket.on("data", (bytes) => parts.push(bytes));
  // Send the recorded bytes of the Hello call again. The recording has nothing else, because the
  // probe before the call sends no data.
  socket.write(asked);
  await once(socket, "close");
  const replayed = Buffer.concat(parts).toString("latin1");
  assert.match(replayed, /cluster secrets differ/);
  assert.doesNotMatch(replayed, confidential);
});

test("a proof that is relayed to another node, or back to its sender, is refused", async (t) => {
  const [n1, n3] = [
    await startGrpc(t, { id: "n1" }, {}, withA),
    await startGrpc(t, { id: "n3" }, {}, withA),
  ];
  const [toOther, toSelf] = [await startProxy(t, n3.address), await startProxy(t, n1.address)];
  await assert.rejects(
    n1.transport.hello(toSelf.address, n1.helloRequest, 5_000),
    /two nodes are called/,
  );
  n1.transport.setPeers([
    { id: NodeId("n2"), address: toOther.address },
    { id: NodeId("n4"), address: toSelf.address },
  ]);
  const problem = (id: string) => n1.transport.status().get(NodeId(id))?.problem ?? "";
  await n1.until("the refusals", () =>
    [/this is n3, not n2/.test(problem("n2")), /this is n1, not n4/.test(problem("n4"))].every(
      Boolean,
    ),
  );
  for (const proxy of [toOther, toSelf]) {
    assert.doesNotMatch(proxy.overheard().answered.toString("latin1"), confidential);
  }
});

/** Opens a connection to the node and sends `bytes`. Resolves when the connection is closed. */
function call(t: TestContext, node: TestNode, bytes: Buffer): Promise<unknown> {
  const socket = connectSocket(Number(node.address.split(":")[1]), "127.0.0.1");
  t.after(() => socket.destroy());
  socket.resume().write(bytes);
  return untilClosed(socket);
}

test("many connections without the secret do not block peers", async (t) => {
  const refused: string[] = [];
  const onRefused = (reason: string) => void refused.push(reason);
  const settings = { strangersMax: 20, handshakeTimeoutMs: 120_000 };
  const n1 = await startGrpc(t, { id: "n1", onRefused }, settings, withA);
  const n2 = await startGrpc(t, { id: "n2" }, {}, withA);
  const flood = Array.from({ length: 200 }, () => call(t, n1, Buffer.alloc(0)));
  await Promise.all(flood.slice(0, 180));
  assert.equal(refused.filter((reason) => reason === "crowded").length, 180);
  await assertTalking(n1, n2);
});

test("a silent connection is closed when its time for a proof is over", async (t) => {
  const n1 = await startGrpc(t, { id: "n1" }, { handshakeTimeoutMs: 100 }, withA);
  await call(t, n1, Buffer.alloc(0));
});

test(`a connection with a malformed proof is closed, and the node keeps running (seed ${seed})`, async (t) => {
  const random = new Prng(seed);
  const n1 = await startGrpc(t, { id: "n1" }, {}, withA);
  const n2 = await startGrpc(t, { id: "n2" }, {}, withA);
  const proxy = await startProxy(t, n1.address);
  await n2.transport.hello(proxy.address, n2.helloRequest, limits.stepMs);
  const { asked } = proxy.overheard();
  const calls = Array.from({ length: 200 }, () => {
    const bytes = Buffer.from(asked.subarray(0, random.range(0, asked.length)));
    for (let change = random.range(0, 4); change > 0 && bytes.length > 0; change--) {
      bytes[random.range(0, bytes.length)] = random.range(0, 256);
    }
    return call(t, n1, bytes);
  });
  await Promise.all(calls);
  await assertTalking(n1, n2);
});
