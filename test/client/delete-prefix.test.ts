import assert from "node:assert/strict";
import { once } from "node:events";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { Flotilla, OutcomeUnknownError } from "../../client/index.ts";
import { startServer } from "../server/support.ts";
import { contextsIn, flotillaWith, launchFlotilla } from "../support/command.ts";
import { startProxy } from "../support/proxy.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { answers, breaksOff, refuses, startScriptedNode } from "./scripted-node.ts";

/** Decides on a request. `pass` sends it to the node. Null breaks the connection. */
type Relay = (method: string, pass: () => Promise<Response>) => Promise<Response | null>;

/** Starts a node with keys under `p/`, and a proxy in front of it. */
async function start(context: TestContext, keys: number, relay: Relay, config = {}) {
  const server = await startServer(config);
  context.after(() => server.close());
  const { url: target } = await server.listen();
  const direct = new Flotilla({ endpoints: target, timeout: "1h" });
  const fill = (count: number) =>
    Promise.all(Array.from({ length: count }, (_, at) => direct.put(`p/{t}${at}`, "")));
  await fill(keys);
  const url = await startProxy(context, async (incoming, response) => {
    const { method = "", headers } = incoming;
    const body = method === "POST" ? await buffer(incoming) : null;
    const sent = { method, headers: headers as Record<string, string>, body };
    const answer = await relay(method, () => fetch(`${target}${incoming.url}`, sent));
    if (answer === null) {
      response.destroy();
    } else {
      response.writeHead(answer.status, { "content-type": "application/json" });
      response.end(await answer.text());
    }
  });
  const client = new Flotilla({ endpoints: url, timeout: "1h" });
  context.after(() => Promise.all([client.close(), direct.close()]));
  return { server, direct, client, url, fill, left: () => direct.count({ prefix: "p/" }) };
}

test("no repetition of a request deletes keys that are written after the call", async (context) => {
  const sent: (() => Promise<Response>)[] = [];
  const { direct, client, fill } = await start(context, 300, async (method, pass) => {
    if (method === "GET") {
      return pass();
    }
    sent.push(pass);
    // The first attempt is held up, the second loses its answer, and the third finds a new value.
    if (sent.length <= 2) {
      return sent.length === 1 ? null : pass().then(() => null);
    }
    await (sent.length === 3 && direct.put("p/{t}0", "changed"));
    return pass();
  });
  const keys = async () => (await Array.fromAsync(direct.list({ prefix: "p/" }))).length;
  assert.equal(await client.deletePrefix("p/"), 300);
  assert.equal(await keys(), 0);
  await fill(310);
  await Promise.all(sent.map((pass) => pass()));
  assert.equal(await keys(), 310);
});

test("deletePrefix fits its batches to the node, and takes a fence", async (context) => {
  const { client, left } = await start(context, 50, (_, pass) => pass(), { batchOperationsMax: 9 });
  await using lock = await client.lock("{t}lock");
  assert.equal(await client.deletePrefix("p/", { fence: lock }), 50);
  assert.equal(await left(), 0);
});

test("the client, a view and the command delete only between their bounds", async (context) => {
  const { direct, url, fill } = await start(context, 0, (_, pass) => pass());
  const flotilla = flotillaWith(await temporaryDirectory(context), { FLOTILLA_ENDPOINTS: url });
  const view = direct.within("p/");
  const digits = async () => (await Array.fromAsync(view.list(), ({ key }) => key.at(-1))).join("");
  const words = ["del", "--prefix", "p/", "--start", "p/{t}2", "--end", "p/{t}5"];
  for (const remove of [
    () => direct.deletePrefix("p/", { start: "p/{t}2", end: "p/{t}5" }),
    () => view.deletePrefix("", { start: "{t}2", end: "{t}5" }),
    () => view.deletePrefix("{t}", { start: "{t}2", end: "{t}5", idempotencyKey: "once" }),
    async () => JSON.parse((await flotilla(...words, "-o", "json")).stdout).deleted,
  ]) {
    await fill(8);
    assert.deepEqual([await remove(), await digits()], [3, "01567"]);
  }

  await fill(8);
  assert.equal((await flotilla(...words, "--dry-run")).stdout, "p/{t}2\np/{t}3\np/{t}4\n");
  for (const bounds of [{ start: "" }, { end: undefined }, { end: null }, { end: 5 }]) {
    await assert.rejects(direct.deletePrefix("p/", bounds as never), TypeError);
    await assert.rejects(view.deletePrefix("", bounds as never), TypeError);
  }
  await assert.rejects(view.deletePrefix("", { end: "p/{t}5" }), /without "p\/"/);
  // A node of 0.8.0 would ignore such bounds, so they must be refused without any node.
  const alone = new Flotilla({ endpoints: await startProxy(context, () => assert.fail("asked")) });
  context.after(() => alone.close());
  for (const [bounds, reason] of [
    [{ start: "5" }, /start does not begin with the prefix/],
    [{ end: "q/5" }, /end does not begin with the prefix/],
    [{ start: "p/5", end: "p/2" }, /start must not come after end/],
  ] as const) {
    await assert.rejects(alone.deletePrefix("p/", bounds), reason);
    const given = Object.entries(bounds).map(([name, key]) => `--${name}=${key}`);
    const { stderr } = await flotilla("del", "--prefix=p/", ...given);
    assert.match(stderr, reason);
    assert.doesNotMatch(stderr, /repeat/);
  }
  assert.equal((await flotilla("del", "--prefix", "p/", "--start=")).code, 2);
  assert.equal((await flotilla("del", "p/{t}1", "--end", "p/{t}1")).code, 2);
  assert.equal(await digits(), "01234567");
});

test("an entry of a list with keysOnly has no value, also in a view", async (context) => {
  const { direct } = await start(context, 1, (_, pass) => pass());
  for (const source of [direct, direct.within("p/")]) {
    const [entry] = await Array.fromAsync(source.list({ keysOnly: true }));
    assert.throws(() => entry.text(), { code: "value_not_loaded" });
    assert.ok(JSON.stringify(entry).includes(entry.key));
  }
});

test("an interruption of del --prefix begins no batch, and counts all others", async (context) => {
  const env = contextsIn(await temporaryDirectory(context));
  for (const [atMethod, deleted] of [
    ["GET", 0],
    ["POST", 128],
  ] as const) {
    let requests = 0;
    const { url, left } = await start(context, 300, async (method, pass) => {
      // The first request asks for the state of the backups.
      if (++requests > 1 && method === atMethod) {
        child.kill("SIGINT");
        await new Promise((resolve) => setTimeout(resolve, 300));
      }
      return pass();
    });
    const words = ["del", "--prefix", "p/", "-e", url, "-o", "json", "--timeout", "1h"];
    const { child } = launchFlotilla(context, words, { env });
    const [output, [code]] = await Promise.all([buffer(child.stdout), once(child, "exit")]);
    assert.deepEqual([code, JSON.parse(`${output}`).deleted], [130, deleted]);
    assert.equal(await left(), 300 - deleted);
  }
});

const listed = answers(200, { items: [{ key: "p/1" }, { key: "p/2" }], more: false });
const results = (...each: object[]) => answers(200, { results: each });
const done = { deleted: true };

test("deletePrefix never says that nothing was done after a key or a lost answer", async (context) => {
  const lost = { code: "lock_lost", applied: "no" };
  const changed = { code: "precondition_failed", applied: "no", current: {} };
  for (const script of [
    [results(done, lost)],
    [breaksOff, results(lost, lost)],
    [breaksOff, results(changed, changed), refuses(403, "forbidden")],
  ]) {
    const node = await startScriptedNode(context, listed, ...script);
    await using client = new Flotilla({ endpoints: node.url });
    await assert.rejects(client.deletePrefix("p/"), OutcomeUnknownError);
  }
});

test("deletions and lists wait for the user's limit beyond their timeout", async (context) => {
  const problem = { code: "rate_limited", applied: "no", retryable: true, retry_after_ms: 1000 };
  const limited = answers(429, problem);
  const more = answers(200, { items: [], deleted_keys: 1, more: true, next_cursor: "c" });
  const cases = [
    [[listed, limited, results(done, done)], {}],
    [[more, limited, listed, results(done, done)], {}],
    [[more, limited, answers(200, { deleted_keys: 1, more: false })], { idempotencyKey: "k" }],
  ] as const;
  const runs = cases.map(async ([script, options]) => {
    const node = await startScriptedNode(context, ...script);
    await using client = new Flotilla({ endpoints: node.url, timeout: "1400ms" });
    assert.equal(await client.deletePrefix("p/", options), 2);
  });
  await Promise.all(runs);
});
