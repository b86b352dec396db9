import assert from "node:assert/strict";
import { once } from "node:events";
import { connect as connectSocket, createServer, type AddressInfo, type Socket } from "node:net";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { connect as connectWithTls } from "node:tls";
import type { PeerCredentials } from "../../cluster/transport/credentials.ts";
import { peerCredentials } from "../../cluster/transport/credentials.ts";
import { secureAsDialler, TlsAcceptor } from "../../cluster/transport/peer-tls.ts";
import { greeting, proveAsAcceptor } from "../../cluster/transport/proof.ts";
import { numberedFrame } from "../support/frames.ts";
import { limits } from "../support/limits.ts";
import { untilClosed } from "../support/sockets.ts";
import { newAuthority, secretCredentials, startGrpc, tlsCredentials } from "./grpc-harness.ts";
import { assertTalking, connect, type TestNode } from "./harness.ts";
import { startProxy } from "./proxy.ts";

const authority = await newAuthority();
const none = peerCredentials();
const withSecret = secretCredentials(["a"]);
const [one, other] = [
  await tlsCredentials(authority, ["n1"]),
  await tlsCredentials(authority, ["n2"]),
];
const optional = { isRequired: false };
const introducedOne = await tlsCredentials(authority, ["n1"], optional);
const introducedOther = await tlsCredentials(authority, ["n2"], optional);

async function startPair(
  t: TestContext,
  first: PeerCredentials,
  second: PeerCredentials,
): Promise<[TestNode, TestNode]> {
  return [
    await startGrpc(t, { id: "n1" }, {}, first),
    await startGrpc(t, { id: "n2" }, {}, second),
  ];
}

/** Adds the secret of `withSecret`. The secret is required only if TLS is required. */
function andSecret({ tlsPolicy }: PeerCredentials): PeerCredentials {
  const { secretPolicy } = secretCredentials(["a"], tlsPolicy?.isRequired ?? true);
  return peerCredentials(secretPolicy, tlsPolicy);
}

/**
 * Each row has the credentials of two nodes during a rolling restart that introduces TLS. The two
 * nodes must be able to connect.
 */
const neighbours: readonly [string, PeerCredentials, PeerCredentials][] = [
  ["first restart under way", none, introducedOther],
  ["first restart done", introducedOne, introducedOther],
  ["second restart under way", introducedOne, other],
  ["second restart done", one, other],
  ["with a secret, first restart under way", withSecret, andSecret(introducedOther)],
  ["with a secret, first restart done", andSecret(introducedOne), andSecret(introducedOther)],
  ["with a secret, second restart under way", andSecret(introducedOne), andSecret(other)],
  ["with a secret, second restart done", andSecret(one), andSecret(other)],
];

for (const [moment, first, second] of neighbours) {
  test(`nodes connect while TLS is being introduced (${moment})`, async (t) => {
    await assertTalking(...(await startPair(t, first, second)));
  });
}

/** Returns the two ends of a new connection. */
async function socketPair(t: TestContext): Promise<{ dialler: Socket; socket: Socket }> {
  const server = createServer().listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const dialler = connectSocket((server.address() as AddressInfo).port, "127.0.0.1");
  t.after(() => dialler.destroy());
  const [[socket]] = await Promise.all([once(server, "connection"), once(dialler, "connect")]);
  t.after(() => socket.destroy());
  return { dialler, socket };
}

const stall = (ms: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

test("an acceptor that stalls still notices a handshake that has arrived meanwhile", async (t) => {
  const { dialler, socket } = await socketPair(t);
  assert.ok(introducedOne.tlsPolicy);
  const accepted = new TlsAcceptor(introducedOne.tlsPolicy).accept(socket);
  dialler.end(Buffer.from([22]));
  stall(100);
  await assert.rejects(accepted, "the broken handshake was taken for a plain connection");
});

test("an acceptor that stalls still notices a proof that has begun meanwhile", async (t) => {
  const { dialler, socket } = await socketPair(t);
  const { secretPolicy } = secretCredentials(["a"], false);
  assert.ok(secretPolicy);
  const accepted = proveAsAcceptor(socket, "n2", secretPolicy);
  dialler.end(greeting);
  stall(100);
  await assert.rejects(accepted, "the broken proof was taken for a connection without one");
});

test("a dialler that stalls together with the acceptor still waits for it", async (t) => {
  const { dialler, socket } = await socketPair(t);
  assert.ok(introducedOne.tlsPolicy);
  const dialled = secureAsDialler(dialler, { to: "n2" }, introducedOne.tlsPolicy);
  stall(300);
  await delay(20);
  socket.write("unencrypted");
  assert.equal(await dialled, dialler);
});

test("with TLS, the traffic between nodes is not readable", async (t) => {
  const [n1, n2] = await startPair(t, one, other);
  const proxy = await startProxy(t, n1.address);
  await n2.transport.hello(proxy.address, n2.helloRequest, limits.stepMs);
  const { asked, answered } = proxy.overheard();
  assert.ok(answered.length > 0);
  assert.doesNotMatch(Buffer.concat([asked, answered]).toString("latin1"), /instance-of|cluster-1/);
});

const foreign = await newAuthority();
const strangers: readonly [string, PeerCredentials, RegExp][] = [
  ["a node without a certificate", none, /./],
  [
    "a node of another authority",
    await tlsCredentials(foreign, ["n2"]),
    /self-signed certificate in certificate chain/,
  ],
  ["a certificate of a client", await tlsCredentials(authority, []), /not for a node/],
  ["another node's certificate", await tlsCredentials(authority, ["n3"]), /for n3, not n2/],
  [
    "a node of another cluster with the same authority",
    await tlsCredentials(authority, ["n2"], { cluster: "staging" }),
    /for the cluster staging, not test/,
  ],
];

for (const [who, credentials, reason] of strangers) {
  test(`${who} is refused in streams and Hello calls`, async (t) => {
    const problems: string[] = [];
    const n1 = await startGrpc(t, { id: "n1" }, {}, one);
    const n2 = await startGrpc(t, { id: "n2" }, { probeTimeoutMs: 300 }, credentials);
    n1.transport.setPeers([n2.peer]);
    n2.transport.setPeers([n1.peer]);
    await assert.rejects(n2.transport.hello(n1.address, n2.helloRequest, 2_000));
    await assert.rejects(n1.transport.hello(n2.address, n1.helloRequest, 2_000));
    await n1.until("the reason", () => {
      problems.push(n1.problemWith(n2) ?? "");
      return reason.test(problems.join("\n"));
    });
    assert.equal(n1.count("connected", n2) + n2.count("connected", n1), 0);
  });
}

test("malformed bytes inside TLS end only their own connection", async (t) => {
  const [n1, n2] = await startPair(t, one, other);
  await connect(n1, n2);
  const port = Number(n1.address.split(":")[1]);
  const { context } = other.tlsPolicy?.certificate.current ?? {};
  const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
  for (const bytes of ["nonsense".repeat(100), preface + "\xff".repeat(1000)]) {
    const socket = connectWithTls({
      ...context,
      port,
      ALPNProtocols: ["h2"],
      checkServerIdentity: () => undefined,
    });
    socket.on("error", () => {}).resume();
    await once(socket, "secureConnect");
    socket.write(bytes, "latin1");
    await untilClosed(socket);
  }
  const plain = connectSocket(port, "127.0.0.1").on("error", () => {});
  plain.resume().write("GET / HTTP/1.1\r\n\r\n");
  await untilClosed(plain);
  assert.equal(n2.transport.send(n1.id, numberedFrame(1)), true);
  await n1.until("the frame", () => n1.frames().length === 1);
  assert.equal(n1.count("lost", n2) + n1.count("gone", n2), 0);
});
