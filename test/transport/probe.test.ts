import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type AddressInfo, type Socket } from "node:net";
import { test, type TestContext } from "node:test";
import { parseAddress, probe } from "../../cluster/transport/probe.ts";
import { newAuthority, startGrpc, tlsCredentials } from "./grpc-harness.ts";
import "./resolver.ts";

const never = new AbortController().signal;

async function listen(t: TestContext, onSocket: (socket: Socket) => void): Promise<string> {
  const server = createServer((socket) => {
    socket.on("error", () => {}).resume();
    onSocket(socket);
  });
  t.after(() => server.close());
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  return `127.0.0.1:${port}`;
}

test("addresses are host:port, with brackets around IPv6", () => {
  assert.deepEqual(parseAddress("n1.flotilla:7081"), { host: "n1.flotilla", port: 7081 });
  assert.deepEqual(parseAddress("10.0.0.1:0"), { host: "10.0.0.1", port: 0 });
  assert.deepEqual(parseAddress("[::1]:65535"), { host: "::1", port: 65535 });
  for (const malformed of ["", "n1", "n1:", ":1", "::1:1", "n1:65536", "n1:1 ", "n1:x", "a b:1"]) {
    assert.equal(parseAddress(malformed), null, malformed);
  }
});

test("a server that sends data has answered", async (t) => {
  const address = await listen(t, (socket) => socket.write("hello"));
  assert.equal(await probe(address, 5_000, never), "answered");
});

test("a port without a listener refuses", async () => {
  const server = createServer();
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  server.close();
  await once(server, "close");
  assert.equal(await probe(`127.0.0.1:${port}`, 5_000, never), "refused");
});

test("a server that closes the connection without data has closed", async (t) => {
  assert.equal(await probe(await listen(t, (s) => s.end()), 5_000, never), "closed");
  assert.equal(await probe(await listen(t, (s) => s.resetAndDestroy()), 5_000, never), "closed");
});

test("a server that sends nothing is silent", async (t) => {
  assert.equal(await probe(await listen(t, () => {}), 50, never), "silent");
});

test("a name that does not resolve is unreachable, and so is a malformed address", async () => {
  assert.equal(await probe("missing.test:1", 10_000, never), "unreachable");
  assert.equal(await probe("nonsense", 10_000, never), "unreachable");
});

test("a probe ends when it is cancelled", { timeout: 20_000 }, async (t) => {
  const address = await listen(t, () => {});
  const abort = new AbortController();
  const found = probe(address, 60_000, abort.signal);
  abort.abort();
  assert.equal(await found, "silent");
});

test("with TLS, a probe begins the handshake, and any reaction to it is an answer", async (t) => {
  const authority = await newAuthority();
  const { tlsPolicy } = await tlsCredentials(authority, ["n1"]);
  const tlsProbe = (address: string, ms = 60_000) => probe(address, ms, never, tlsPolicy);
  for (const issuer of [authority, await newAuthority()]) {
    const n2 = await startGrpc(t, { id: "n2" }, {}, await tlsCredentials(issuer, ["n2"]));
    assert.equal(await tlsProbe(n2.address), "answered");
    await n2.transport.stop();
    assert.equal(await tlsProbe(n2.address), "refused");
  }
  assert.equal(await tlsProbe(await listen(t, (socket) => socket.write("hello"))), "answered");
  assert.equal(await tlsProbe(await listen(t, (socket) => socket.end())), "closed");
  assert.equal(await tlsProbe(await listen(t, (socket) => socket.resetAndDestroy())), "closed");
  assert.equal(await tlsProbe(await listen(t, () => {}), 200), "silent");
  assert.equal(await tlsProbe("missing.test:1"), "unreachable");
});
