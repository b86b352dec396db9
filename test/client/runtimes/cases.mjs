// The cases that each runtime runs against the installed package. They use only what all have.
import { Flotilla, NotDoneError, OutcomeUnknownError } from "flotilla-client";
import { followHundred } from "./hundred-watches.mjs";

function same(actual, expected) {
  const textOf = (value) =>
    JSON.stringify(value, (_, it) => (typeof it === "bigint" ? `${it}n` : it));
  if (textOf(actual) !== textOf(expected)) {
    throw new Error(`${textOf(actual)} is not ${textOf(expected)}`);
  }
}

const failureOf = (call) =>
  call.then(
    () => Promise.reject(new Error("no failure")),
    (error) => error,
  );
const hexOf = (bytes) => [...new Uint8Array(bytes)].map((it) => it.toString(16).padStart(2, "0"));
const digestOf = async (bytes) => hexOf(await crypto.subtle.digest("SHA-256", bytes)).join("");
const large = () => new Uint8Array(3 * 2 ** 20).map((_, at) => at % 251);
const streamOf = (bytes) => new Blob([bytes]).stream();
const wholeOf = async (download) =>
  new Uint8Array(await new Response(download.stream()).arrayBuffer());

async function all(items) {
  const list = [];
  for await (const item of items) {
    list.push(item);
  }
  return list;
}

/** Calls of each kind. All of them need a node. */
const callsOf = (client, options) => [
  client.get("k", options),
  client.put("k", "v", options),
  client.increment("n", options),
  client.count(options),
  all(client.list(options)),
  client.batch([{ op: "get", key: "k" }], options),
  client.transaction(async (tx) => tx.put("k", (await tx.get("k"))?.text() ?? ""), options),
  client.put("large", large(), options),
  client.download("large", options),
];

/** Each case gets a client of a cluster with three nodes, and a prefix of its own. */
export const cases = {
  async "single keys"({ view }) {
    const { revision } = await view.put("ü/ %?", "wörld", { ttl: "1h" });
    same((await view.get("ü/ %?")).text(), "wörld");
    same((await view.cas("ü/ %?", revision, Uint8Array.of(0, 255))).swapped, true);
    same((await view.cas("ü/ %?", revision, "late")).swapped, false);
    same([...(await view.get("ü/ %?")).value], [0, 255]);
    same(await view.increment("n", { by: 2 }), 2n);
    await view.append("n", "0");
    await view.update("n", (entry) => `${entry.text()}1`);
    same(await view.touch("n", "1h"), true);
    same(await view.getJson("n"), 201);
    await view.putJson("json", { a: 1 });
    same(await view.updateJson("json", ({ a }) => ({ a: a + 1 })), { a: 2 });
    await view.put("empty", "");
    same((await view.get("empty")).text(), "");
    const request = Object.assign(new Request("http://a", { method: "PUT", body: "v" }), { a: 1 });
    same((await failureOf(view.put("json", request))).message.includes("its body"), true);
    same((await view.delete("json")).deleted, true);
    same(await view.get("json"), null);
  },

  async "many keys"({ view }) {
    const keys = Array.from({ length: 600 }, (_, at) => `many/${1000 + at}`);
    await Promise.all(keys.map((key) => view.put(key, key)));
    same(
      (await Promise.all(keys.map((key) => view.get(key)))).map((it) => it.text()),
      keys,
    );
    same(
      (await all(view.list({ prefix: "many/" }))).map(({ key }) => key),
      keys,
    );
    same((await view.batch([{ op: "get", key: keys[0] }]))[0].text(), keys[0]);
    same(await view.deletePrefix("many/"), 600);
    same(await view.count(), 0);
  },

  async transactions({ view }) {
    const success = [{ op: "put", key: "a", value: "0" }];
    same((await view.txn({ compare: [{ key: "a", exists: false }], success })).succeeded, true);
    const add = async (tx) => {
      const sum = Number((await tx.get("a")).text()) + 1;
      ["a", "b", "c"].forEach((key) => tx.put(key, sum));
    };
    await Promise.all(Array.from({ length: 10 }, () => view.transaction(add)));
    same(await view.getJson("c"), 10);
  },

  async "large values"({ view }) {
    const bytes = large();
    const sha256 = await digestOf(bytes);
    for (const value of [bytes, new Blob([bytes]), streamOf(bytes), () => streamOf(bytes)]) {
      await view.delete("large");
      await view.put("large", value);
      same(await digestOf((await view.get("large")).value), sha256);
    }
    same(await digestOf(await wholeOf(await view.download("large"))), sha256);
    const part = await view.download("large", { range: { start: 251, end: 254 } });
    same([...(await wholeOf(part))], [0, 1, 2]);
    await view.put("short", streamOf("text"));
    same((await view.get("short")).text(), "text");
  },

  async "watches and waits"({ view }) {
    const changed = Promise.withResolvers();
    const mirror = await view.mirror({ onChange: changed.resolve });
    const waiting = view.get("k", { wait: "30s" });
    for await (const event of view.watch()) {
      if (event.type === "synced") {
        await view.put("k", "v");
      } else {
        same([event.type, event.key], ["put", "k"]);
        break;
      }
    }
    await changed.promise;
    same([mirror.get("k").text(), (await waiting).text()], ["v", "v"]);
    await mirror.close();
  },

  async "locks and announcements"({ view }) {
    const lock = await view.lock("l", { ttl: "3s" });
    await new Promise((resolve) => (lock.onRenewed = resolve));
    await view.put("fenced", "v", { fence: lock });
    same((await failureOf(view.lock("l", { wait: 0 }))).code, "locked");
    const elected = view.elect("l", { value: "me" }, async () => {
      same((await view.holder("l")).value, "me");
    });
    await lock.release();
    await elected;
    const store = (ttl) => view.put("{g}b", "v", { ttl });
    const both = [await view.announce("{g}a", "v"), await view.announceAll("{g}", "15s", store)];
    same(await view.count({ prefix: "{g}" }), 2);
    await Promise.all(both.map((each) => each.end()));
    same(await view.count({ prefix: "{g}" }), 0);
  },

  async queues({ view }) {
    for (const job of ["a", "b", "c"]) {
      await view.enqueue("{q}jobs/", job);
    }
    const job = await view.take("{q}jobs/", { attempts: 1, failed: "{q}dead/" });
    await job.fail(new Error("no"));
    same((await all(view.jobs("{q}dead/"))).length, 1);
    same(await view.requeue("{q}dead/", "{q}jobs/"), 1);
    same((await view.queue("{q}jobs/")).waiting, 3);
    const done = [];
    const run = async ({ entry }) => void done.push(entry.text());
    await view.work("{q}jobs/", { concurrency: 3, untilEmpty: true }, run);
    same(done.sort(), ["a", "b", "c"]);
  },

  async administration({ client }) {
    same(await client.cluster.replicationFactor(), 3);
    same(await client.namespaces.list(), []);
    same(
      await client.terraform.versions("none").catch(({ code }) => code === "not_found" && []),
      [],
    );
    same((await client.planRecovery()).shards, []);
    same((await all(client.backup())).length > 0, true);
    same(typeof (await client.backupStatus()), "object");
  },

  async "TLS with a token"({ connect, settings: { secure } }) {
    const client = connect({
      endpoints: secure.url,
      token: async () => secure.token,
      ...secure.options,
    });
    await client.put("large", large());
    same((await client.get("large")).value.length, large().length);
    const stranger = connect({ endpoints: secure.url, token: "wrong", ...secure.options });
    same((await failureOf(stranger.get("large"))).code, "unauthenticated");
  },

  async "the peer port as an endpoint"({ connect, settings: { peer } }) {
    const { message } = await failureOf(connect({ endpoints: peer, timeout: "1s" }).get("k"));
    // The sandbox of Next.js hides the cause of an error, and so does workerd after a reset.
    same(/--http-port|Check the address/.test(message) || message, true);
  },

  async "a frozen node"({ connect, control, settings: { single } }) {
    const client = connect({ endpoints: single, combine: false });
    // These calls leave connections that were used before.
    const warming = await Promise.all(callsOf(client, {}));
    warming.at(-1)?.cancel();
    await control("freeze");
    const failures = await Promise.all(callsOf(client, { timeout: "1s" }).map(failureOf));
    same(new Set(failures.map(({ code }) => code)).size, 1);
    same(failures[0].code, "timeout");
    same(
      [failures[0] instanceof NotDoneError, failures[1] instanceof OutcomeUnknownError],
      [true, true],
    );
  },

  async aborts({ connect, control, settings: { single } }) {
    const client = connect({ endpoints: single, timeout: "1h" });
    await client.get("k");
    await control("freeze");
    const stop = new AbortController();
    const { signal } = stop;
    const calls = [
      ...callsOf(client, { signal }),
      client.lock("l", { signal }),
      client.take("q/", { signal }),
    ];
    const failures = Promise.all(calls.map(failureOf));
    const watched = all(client.watch({ signal }));
    setTimeout(() => stop.abort(new Error("enough")), 300);
    same(await watched, []);
    same(
      (await failures).map(({ message }) => message),
      calls.map(() => "enough"),
    );
  },

  async "a closed client"({ connect, control, settings: { single } }) {
    const client = connect({ endpoints: single, timeout: "1h" });
    await control("freeze");
    const failure = failureOf(client.get("k"));
    await new Promise((resolve) => setTimeout(resolve, 100));
    await client.close();
    same([(await failure).code, (await failureOf(client.get("k"))).code], ["closed", "closed"]);
  },

  async "an answer that stalls"({ connect, settings: { scripted } }) {
    const client = connect({ endpoints: scripted, timeout: "1s" });
    same((await failureOf(client.get("stalls"))).code, "timeout");
    same((await failureOf(all(client.list()))).code, "timeout");
  },

  async "a write is not sent behind the client's back"({ connect, control, settings }) {
    const client = connect({ endpoints: settings.scripted, timeout: "1s" });
    for (const key of ["breaks", "hangs"]) {
      await client.get("warm");
      await failureOf(client.increment(key));
    }
    const keyless = await control("keyless");
    same(keyless, [...new Set(keyless)]);
  },

  async "100 watches share connections while they come and go, and a node is killed"(scene) {
    await followHundred(scene.view, () => scene.control("kill"));
  },

  async "a killed node"({ view, control }) {
    const events = view.watch({ key: "done" });
    await events.next();
    const count = async () => {
      for (let at = 0; at < 50; at++) {
        await view.increment("n", { timeout: "40s" });
      }
    };
    const counting = [count(), count(), count()];
    await view.increment("n");
    await control("kill");
    await Promise.all(counting);
    same(await view.getJson("n"), 151);
    await view.put("done", "");
    for await (const event of events) {
      if (event.type === "put") {
        break;
      }
    }
  },
};

/** The client that all requests share, as in a real Worker. */
let shared;
/** A mirror and a lock that a program keeps beyond their request. */
let kept;

/** Calls that may wait for other calls of their client. */
const sharingCalls = (view, name) => [
  () => view.increment("n"),
  () => view.updateJson("json", (n = 0) => n + 1),
  () => view.update("text", () => name),
  () => view.put("large", new Uint8Array(2 ** 20 + 1)),
  () => view.lock(`lock-${name}`).then((lock) => lock.release()),
  () => view.enqueue("{q}jobs/", "job").then(() => view.take("{q}jobs/", { wait: "10s" })),
  () => view.take("{q}jobs/", { wait: 0 }).catch(({ code }) => same(code, "queue_empty")),
];

/** Steps of a test that needs several requests. */
const steps = {
  hasty({ settings: { urls, prefix, at } }) {
    shared ??= new Flotilla({ endpoints: urls });
    const calls = sharingCalls(shared.within(prefix), `${at}`);
    // Few of them are uploads, because the node takes only so many.
    for (const call of at < 10 ? calls : calls.slice(0, 3)) {
      call().catch(() => {});
    }
  },

  async keep({ settings: { urls, prefix } }) {
    const view = new Flotilla({ endpoints: urls }).within(prefix);
    kept = { view, mirror: await view.mirror(), lock: await view.lock("l", { ttl: "2s" }) };
    await view.mirror();
  },

  /** Either they still work, or they say that they do not. */
  async look({ view }) {
    await view.put("k", "new");
    await new Promise((resolve) => setTimeout(resolve, 4000));
    const { mirror, lock } = kept;
    // A new mirror must not join a stream that has vanished.
    const fresh = await kept.view.mirror();
    same(fresh.get("k").text(), "new");
    await fresh.close();
    if (mirror.isConnected) {
      same(mirror.size, 1);
    } else {
      same((await failureOf(Promise.resolve().then(() => mirror.size))).code, "closed");
    }
    same(lock.signal.aborted || (await view.holder("l")) !== null, true);
    await Promise.all([mirror.close(), lock.release()]);
  },

  async patient({ settings: { prefix } }) {
    const view = shared.within(prefix);
    // The earlier takes may still get a job each.
    await Promise.all(Array.from({ length: 21 }, () => view.enqueue("{q}jobs/", "job")));
    for (const call of sharingCalls(view, "last")) {
      await call();
    }
    await shared.close();
    same((await failureOf(shared.get("k"))).code, "closed");
  },
};

/** Runs the case that a request names. Resolves to "ok", or to the error. */
export async function run({ name, ...settings }) {
  const clients = [];
  const connect = (options) => clients[clients.push(new Flotilla(options)) - 1];
  const control = async (action) => (await fetch(`${settings.control}/${action}`)).json();
  try {
    const client = connect({ endpoints: settings.urls });
    const view = client.within(settings.prefix);
    await (cases[name] ?? steps[name])({ client, view, connect, control, settings });
    return "ok";
  } catch (error) {
    return `${error?.message}\n${error?.stack}\n${error?.cause?.stack ?? ""}`;
  } finally {
    await Promise.all(clients.map((client) => client.close()));
  }
}
