import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer as createHttpServer } from "node:http";
import {
  createConnection,
  createServer,
  type AddressInfo,
  type Server,
  type Socket,
} from "node:net";
import { test, type TestContext } from "node:test";
import { NodeTransport } from "../../client/connection/transport/node-transport.ts";
import type { GrpcTransport } from "../../cluster/transport/grpc-transport.ts";
import { PeerFinder } from "../../cluster/transport/peer-finder.ts";
import { combined, probe } from "../../cluster/transport/probe.ts";
import { advertised, isLoopback, listenHost } from "../../server/base/config/addresses.ts";
import { makeGrpc, newAuthority, startGrpc, tlsCredentials } from "./grpc-harness.ts";
import { connect, TestNode } from "./harness.ts";
import { names } from "./resolver.ts";

const never = new AbortController().signal;
const longMs = 60_000;

async function listen(t: TestContext, server: Server, host = "127.0.0.1", port = 0) {
  t.after(() => server.close());
  await once(server.listen(port, host), "listening");
  return (server.address() as AddressInfo).port;
}

const greeter = () => createServer((socket) => socket.on("error", () => {}).end("hello"));

test("with TLS, a name whose first address refuses answers, and refuses when all do", async (t) => {
  const credentials = await tlsCredentials(await newAuthority(), ["n1"]);
  const node = await startGrpc(t, { id: "n1" }, {}, credentials);
  const name = node.address.replace("127.0.0.1", "dual.test");
  const find = () => new PeerFinder(credentials.tlsPolicy).find(name, longMs, never);
  assert.equal(await probe(name, longMs, never, credentials.tlsPolicy), "answered");
  assert.deepEqual(await find(), { result: "answered", address: node.address });
  await node.transport.stop();
  assert.equal(await probe(name, longMs, never, credentials.tlsPolicy), "refused");
  assert.equal((await find()).result, "refused");
});

test("nodes that answer at both addresses of a name connect, and refuse no probe", async (t) => {
  const authority = await newAuthority();
  const refusals: string[] = [];
  names.set("twice.test", () => Promise.resolve(["::ffff:127.0.0.1", "127.0.0.1"]));
  const start = async (id: string) => {
    const make = makeGrpc({}, await tlsCredentials(authority, [id]));
    const node = new TestNode({ id, onRefused: (reason) => refusals.push(reason) }, (setup) => {
      const { transport, address } = make(setup);
      return { transport, address: () => address().replace("127.0.0.1", "twice.test") };
    });
    t.after(() => node.transport.stop());
    await node.start();
    return node;
  };
  const [n1, n2] = [await start("n1"), await start("n2")];
  await connect(n1, n2);
  for (let round = 0; round < 5; round++) {
    await n1.transport.hello(n2.address, n1.helloRequest, longMs);
  }
  assert.deepEqual(refusals, []);
});

test("a peer with a dual-stack name is gone when its port closes, so an election starts at once", async (t) => {
  const authority = await newAuthority();
  const n1 = await startGrpc(t, { id: "n1" }, {}, await tlsCredentials(authority, ["n1"]));
  const sockets: Socket[] = [];
  let ownPort = 0;
  const relay = createServer((near) => {
    const far = createConnection(ownPort, "127.0.0.1");
    sockets.push(
      near.on("error", () => far.destroy()),
      far.on("error", () => near.destroy()),
    );
    near.pipe(far).pipe(near);
  });
  const name = `dual.test:${await listen(t, relay)}`;
  const make = makeGrpc({}, await tlsCredentials(authority, ["n2"]));
  const n2 = new TestNode({ id: "n2" }, (setup) => ({ ...make(setup), address: () => name }));
  t.after(() => n2.transport.stop());
  await n2.start();
  ownPort = (n2.transport as GrpcTransport).port;
  // n2 cannot dial n1, so their connection passes the relay.
  n2.transport.setPeers([{ id: n1.id, address: "missing.test:7080" }]);
  n1.transport.setPeers([n2.peer]);
  await n1.untilConnected(n2);
  relay.close();
  sockets.forEach((socket) => socket.destroy());
  await n1.until("the evidence", () => n1.count("gone", n2) > 0);
});

test("a refusal counts only if no process can be listening at another address", () => {
  assert.equal(combined(["unreachable", "refused"]), "refused");
  assert.equal(combined(["refused", "silent"]), "silent");
  assert.equal(combined(["refused", "closed"]), "closed");
  assert.equal(combined(["unreachable", "unreachable"]), "unreachable");
});

test("an address that never answers delays neither the answer nor the refusal of another", async (t) => {
  const server = greeter();
  const port = await listen(t, server);
  await listen(
    t,
    createServer((socket) => socket.on("error", () => {}).resume()),
    "::1",
    port,
  );
  const finder = new PeerFinder(null);
  await finder.learn(`dual.test:${port}`, longMs, never);
  await once(server.close(), "close");
  assert.equal((await finder.find(`dual.test:${port}`, longMs, never)).result, "refused");
});

test("searches share a slow lookup, and use its result while the next one hangs", async (t) => {
  const port = await listen(t, greeter());
  const lookups: PromiseWithResolvers<string[]>[] = [];
  names.set("held.test", () => {
    const lookup = Promise.withResolvers<string[]>();
    lookups.push(lookup);
    return lookup.promise;
  });
  const finder = new PeerFinder(null);
  const find = async (ms: number) => (await finder.find(`held.test:${port}`, ms, never)).result;
  assert.deepEqual([await find(1), await find(1), lookups.length], ["unresolved", "unresolved", 1]);
  lookups[0]?.resolve(["127.0.0.1"]);
  assert.equal(await find(longMs), "answered");
  assert.deepEqual([await find(longMs), await find(longMs)], ["answered", "answered"]);
  assert.equal(lookups.length, 2);
  lookups[1]?.resolve([]);
  assert.equal(await find(longMs), "unreachable");
});

test("the client connects while a later lookup hangs, and names each address that refuses", async (t) => {
  const server = createHttpServer((_, response) => response.setHeader("connection", "close").end());
  const port = await listen(t, server);
  const transport = new NodeTransport();
  const url = `http://once.test:${port}/`;
  const send = () => transport.send({ method: "GET", url, headers: {}, body: null }, never);
  names.set("once.test", () => Promise.resolve(["::1", "127.0.0.1"]));
  await (await send()).bytes();
  names.set("once.test", () => new Promise(() => {}));
  await (await send()).bytes();
  await once(server.close(), "close");
  await assert.rejects(send(), /ECONNREFUSED ::1:\d+, connect ECONNREFUSED 127\.0\.0\.1/);
});

test("loopback addresses are recognised in every spelling, and no others", () => {
  const own = [
    "::1",
    "[::1]:80",
    "0:0:0:0:0:0:0:1",
    "::ffff:127.0.0.1",
    "127.1.2.3:80",
    "localhost:80",
  ];
  assert.deepEqual(own.filter(isLoopback), own);
  assert.deepEqual(["::1:80", "::", "[fd00::1]:80", "0.0.0.0", "n1:80"].filter(isLoopback), []);
});

test("a listener on all addresses advertises one that other machines can use", () => {
  const machine =
    (...addresses: string[]) =>
    () =>
      addresses.map((address) => ({
        address,
        family: address.includes(":") ? ("IPv6" as const) : ("IPv4" as const),
        internal: isLoopback(address),
      }));
  const ipv6Only = machine("127.0.0.1", "::1", "169.254.1.1", "fe80::1", "fd00::5");
  assert.equal(advertised("::", 1, ipv6Only), "[fd00::5]:1");
  assert.equal(advertised("::0", 1, machine("::1", "fd00::5", "10.0.0.5")), "10.0.0.5:1");
  assert.equal(advertised("::", 1, machine("::1")), "[::1]:1");
  assert.equal(advertised("0.0.0.0", 1, machine("::1", "fd00::5")), "127.0.0.1:1");
  assert.equal(listenHost("::", ipv6Only), "::");
  assert.equal(listenHost("::", machine("127.0.0.1", "10.0.0.5")), "0.0.0.0");
});
