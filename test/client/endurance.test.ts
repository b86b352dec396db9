// Workers, candidates, mirrors and announcements end only for an error that no wait can heal.
import assert from "node:assert/strict";
import { once } from "node:events";
import { STATUS_CODES } from "node:http";
import { test, type TestContext } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { Caller } from "../../client/connection/caller.ts";
import { FetchTransport } from "../../client/connection/transport/fetch-transport.ts";
import { FlotillaClient } from "../../client/api/flotilla.ts";
import type { HttpAnswer, HttpRequest } from "../../client/connection/transport/transport.ts";
import { errorDefinitions } from "../../server/base/api/errors.ts";

/** A fault that lasts for a while. */
interface Fault {
  readonly name: string;
  readonly isPermanent?: boolean;
  /** The answer to every request. Without one, the function for the token throws. */
  readonly answer?: readonly [status: number, type: string, body: string];
  readonly hasTokenFunction?: boolean;
}

const permanent = `bad_request unknown_parameter bad_key key_too_long headers_too_large
  body_too_large value_too_large unsupported_media_type method_not_allowed no_such_route
  no_such_namespace unknown_host foreign_origin forbidden unauthenticated`.split(/\s+/);
/** These are ordinary answers to the requests of a task. */
const ordinary = ["queue_empty", "locked", "lock_lost", "not_found"];
const json = "application/json";

function refusal(code: string, status: number, retryable: boolean, applied: string): Fault {
  const answer = [status, json, JSON.stringify({ code, retryable, applied })] as const;
  return { name: code, isPermanent: permanent.includes(code), answer };
}

const faults: readonly Fault[] = [
  ...Object.entries(errorDefinitions).map(([code, { status, retryable, applied }]) =>
    refusal(code, status, retryable, applied),
  ),
  refusal("of_a_later_release", 400, false, "no"),
  ...[...Object.keys(STATUS_CODES).map(Number), 499, 520]
    .filter((status) => status >= 200)
    .map((status): Fault => ({ name: `${status}`, answer: [status, "text/html", "<h1>No</h1>"] })),
  { name: "foreign JSON", answer: [200, json, '{"status":"maintenance"}'] },
  { name: "no token" },
  {
    ...refusal("unauthenticated", 401, false, "no"),
    name: "expired token",
    isPermanent: false,
    hasTokenFunction: true,
  },
];

function answerOf(status: number, type: string, body: string, until?: AbortSignal): HttpAnswer {
  return {
    status,
    header: (name) => (name === "content-type" ? type : null),
    bytes: async () => Buffer.from(body),
    async *chunks() {
      yield Buffer.from(body);
      await (until?.aborted === false ? once(until, "abort") : null);
    },
    cancel: () => {},
  };
}

/** A node that grants everything, except while `isFailing`. */
class Node {
  isFailing = false;
  /** The methods of the requests that have succeeded. */
  readonly served: string[] = [];
  readonly client: FlotillaClient;
  readonly #broken = new AbortController();

  constructor(fault: Fault) {
    const tokenFunction = (): string =>
      this.isFailing && fault.answer === undefined ? assert.fail("the issuer is away") : "t";
    const token = fault.answer === undefined || fault.hasTokenFunction ? tokenFunction : "t";
    const send = async (request: HttpRequest) =>
      this.isFailing && fault.answer ? answerOf(...fault.answer) : this.#serve(request);
    const transport = Object.assign(new FetchTransport(), { send });
    const options = { endpoints: "http://n1", token, combine: false };
    this.client = new FlotillaClient(new Caller(transport, options));
  }

  fail(): void {
    this.isFailing = true;
    this.#broken.abort();
    this.served.length = 0;
  }

  #serve({ method, url }: HttpRequest): HttpAnswer {
    if (url.includes("/v1/cluster")) {
      return answerOf(404, json, "{}");
    }
    this.served.push(method);
    if (url.includes("/v1/watch")) {
      const events = "event: synced\nid: v1~1\ndata: {}\n\n";
      return answerOf(200, "text/event-stream", events, this.#broken.signal);
    }
    const record = { value: "job", revision: "1" };
    return answerOf(200, json, JSON.stringify({ key: "q/1", token: "2", revision: "1", record }));
  }
}

/** A task begins the fault, and resolves when it has worked again after its end. */
type Task = (node: Node, onError: (error: unknown) => void, isOver: Promise<void>) => Promise<void>;

const tasks: Readonly<Record<string, Task>> = {
  async "an idle worker"(node, onError) {
    await node.client.put("a", "1");
    node.fail();
    const stop = new AbortController();
    await node.client.work("q/", { onError, signal: stop.signal }, async () => stop.abort());
    assert.ok(node.served.includes("DELETE"));
  },
  async "a worker that finishes its job"(node, onError) {
    const stop = new AbortController();
    let runs = 0;
    await node.client.work("q/", { onError, ttl: "1h", signal: stop.signal }, async () =>
      ++runs === 1 ? node.fail() : stop.abort(),
    );
    assert.equal(runs, 2);
  },
  async "a candidate"(node, onError) {
    await node.client.put("a", "1");
    node.fail();
    await node.client.elect("L", { onError }, async () => assert.ok(!node.isFailing));
  },
  async "a mirror"(node, onError, isOver) {
    const mirror = await node.client.mirror({ onConnection: onError, onError: () => {} });
    node.fail();
    await isOver;
    assert.equal(mirror.size, 0);
    assert.ok(node.served.includes("GET"));
  },
};

/** Lets a fault last for longer than any call, and then gives the tasks time to recover. */
async function play(context: TestContext, nodes: readonly Node[], onEnd = (): void => {}) {
  let timeMs = performance.now();
  Object.assign(performance, { now: () => timeMs });
  context.after(() => Reflect.deleteProperty(performance, "now"));
  for (let step = 0; step < 20; step++) {
    await turn();
    await turn();
    if (step === 14) {
      onEnd();
      nodes.forEach((node) => (node.isFailing = false));
    }
    timeMs += 2500;
    context.mock.timers.tick(2500);
  }
}

for (const [name, task] of Object.entries(tasks)) {
  test(`Only a permanent error ends ${name}, and any other is reported`, async (context) => {
    context.mock.timers.enable({ apis: ["setTimeout"] });
    context.mock.method(console, "warn", () => {});
    const { promise: isOver, resolve } = Promise.withResolvers<void>();
    const chosen = faults.filter((fault) => !ordinary.includes(fault.name));
    const runs = chosen.map((fault) => {
      const run = { fault, node: new Node(fault), isReported: false, result: "hangs" };
      task(run.node, () => (run.isReported = true), isOver).then(
        () => (run.result = run.isReported ? "goes on" : "is silent"),
        (error: { code?: string }) => (run.result = `ends with ${error.code}`),
      );
      return run;
    });
    await play(
      context,
      runs.map(({ node }) => node),
    );
    resolve();
    await turn();
    const wrong = runs
      .filter(
        ({ fault, result }) =>
          result !== (fault.isPermanent ? `ends with ${fault.name}` : "goes on"),
      )
      .map(({ fault, result }) => `${fault.name}: ${result}`);
    await Promise.all(runs.map(({ node }) => node.client.close()));
    assert.deepEqual(wrong, []);
  });
}

test("No error ends an announcement, and each is printed once a minute", async (context) => {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const printed = context.mock.method(console, "warn", () => {}).mock;
  const chosen = faults.filter(({ name }) => name !== "not_found");
  const nodes = chosen.map((fault) => new Node(fault));
  const all = await Promise.all(nodes.map(({ client }, at) => client.announce(`k${at}`, "", "3s")));
  const namesIf = (isAlive: boolean) =>
    chosen.filter((_, at) => all[at]?.isAlive === isAlive).map(({ name }) => name);
  nodes.forEach((node) => node.fail());
  await play(context, nodes, () => assert.deepEqual(namesIf(true), []));
  await turn();
  assert.deepEqual(namesIf(false), []);
  const keys = printed.calls.map((call) => /of (k\d+) /.exec(String(call.arguments[0]))?.[1]);
  assert.deepEqual(keys.sort(), chosen.map((_, at) => `k${at}`).sort());
  await Promise.all(nodes.map(({ client }) => client.close()));
});

test("A worker says why a job that has blocked it runs again", async (context) => {
  const printed = context.mock.method(console, "warn", () => {}).mock;
  const node = new Node(refusal("lock_lost", 412, false, "no"));
  await using client = node.client;
  const stop = new AbortController();
  await client.work("q/", { ttl: 30, signal: stop.signal }, async () => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);
    node.fail();
    stop.abort();
  });
  assert.match(String(printed.calls[0]?.arguments[0]), /claim of q\/1 was lost.*raise the ttl/);
});
