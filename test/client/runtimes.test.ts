// The client where JavaScript differs from plain Node.js. The tests imitate each difference.
import assert from "node:assert/strict";
import dns from "node:dns";
import { test, type TestContext } from "node:test";
import { runInNewContext } from "node:vm";
import { MessagePort } from "node:worker_threads";
import { Flotilla } from "../../client/index.ts";
import { afterRealTime } from "../../client/base/real-time.ts";
import { after, soon } from "../../client/base/time.ts";
import { connectionFault } from "../../cluster/diagnosis/connection.ts";

/** Replaces a member until the test ends. */
function replace(context: TestContext, object: object, name: string, value: unknown) {
  const before = Object.getOwnPropertyDescriptor(object, name);
  Object.defineProperty(object, name, { value, configurable: true });
  context.after(() => void Object.defineProperty(object, name, before ?? {}));
}

for (const [name, object] of Object.entries({ uptime: process, ref: MessagePort.prototype })) {
  test(`timers work as in Cloudflare Workers: they are numbers, and ${name} is missing`, async (context) => {
    const real = setTimeout;
    replace(context, globalThis, "setTimeout", (run: () => void) => Number(real(run, 1)));
    replace(context, object, name, undefined);
    await new Promise<void>((resolve) => after(1, resolve));
  });
}

test("a wait in real time listens on its port, as Deno needs to stay alive", async ({ mock }) => {
  const ref = mock.method(MessagePort.prototype, "ref");
  const cancel = afterRealTime(1000, () => {});
  const listeners = (ref.mock.calls[0]?.this as MessagePort).listenerCount("message");
  cancel();
  assert.equal(listeners, 1);
});

test("the immediates of Bun count as real", async (context) => {
  replace(context, globalThis, "setImmediate", () => ({ _destroyed: false }));
  const run = context.mock.fn();
  soon(run);
  await Promise.resolve();
  assert.equal(run.mock.callCount(), 0);
});

test("the fake timers of Bun count as fake, although they look real", async (context) => {
  const fake = Object.assign(() => ({ _onTimeout: null }), { clock: true });
  const late = Promise.withResolvers<string>();
  const timer = setTimeout(late.resolve, 5000, "never");
  replace(context, globalThis, "setTimeout", fake);
  after(1, () => late.resolve("ran"));
  assert.equal(await late.promise, "ran");
  clearTimeout(timer);
});

// To code in the sandbox of Jest, the errors of Node.js come from another realm.
test("a fault is found in errors of another realm", () => {
  const faults = {
    'new Error("", { cause: new Error("tlsv13 alert certificate required") })': /requires a client/,
    'new AggregateError([new Error("ECONNREFUSED")])': /refused/,
    'Object.assign(new Error(""), { rawPacket: Uint8Array.of(0x15, 3) })': /expects TLS/,
  };
  for (const [code, cause] of Object.entries(faults)) {
    const fault = connectionFault(runInNewContext(code), { url: "", caSetting: "" });
    assert.match(String(fault?.cause), cause);
  }
});

test("a failed lookup keeps its error of another realm, with all reasons", async ({ mock }) => {
  const error = runInNewContext('new AggregateError([new Error("one"), new Error("two")])');
  mock.method(dns, "lookup", (_host: string, _options: object, answer: (error: Error) => void) =>
    answer(error),
  );
  await using client = new Flotilla({ endpoints: ["http://localhost:1"] });
  await assert.rejects(client.get("key", { timeout: 200 }), { message: /reached: one, two/ });
});

test("a version of Node.js that is too old is named as the cause", (context) => {
  replace(context, process, "getBuiltinModule", undefined);
  const warn = context.mock.method(console, "warn", () => {});
  void new Flotilla({ endpoints: ["http://localhost:1"] }).close();
  assert.match(String(warn.mock.calls[0]?.arguments), /Node.js 20.16/);
});

test("a refused certificate is recognised in the words of Bun and Deno", () => {
  const faults = {
    "error:1000045c:SSL routines:OPENSSL_internal:TLSV1_ALERT_CERTIFICATE_REQUIRED": /requires/,
    "received fatal alert: CertificateRequired": /requires/,
    "received fatal alert: UnknownCA": /authority it does not know/,
  };
  for (const [message, cause] of Object.entries(faults)) {
    const fault = connectionFault(new Error(message), { url: "", caSetting: "" });
    assert.match(String(fault?.cause), cause);
  }
});
