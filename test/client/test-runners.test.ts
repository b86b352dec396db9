// The client under test runners and old versions. The tests imitate each difference. The folder
// runtimes/ has the real runtimes.
import assert from "node:assert/strict";
import dns from "node:dns";
import { test, type TestContext } from "node:test";
import { runInNewContext } from "node:vm";
import { Flotilla } from "../../client/index.ts";
import { after } from "../../client/base/time.ts";
import { connectionFault } from "../../cluster/diagnosis/connection.ts";

/** Replaces a member until the test ends. */
function replace(context: TestContext, object: object, name: string, value: unknown) {
  const before = Object.getOwnPropertyDescriptor(object, name);
  Object.defineProperty(object, name, { value, configurable: true });
  context.after(() => void Object.defineProperty(object, name, before ?? {}));
}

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
