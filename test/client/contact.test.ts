import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { describe, test } from "node:test";
import { promisify } from "node:util";
import { Flotilla } from "../../client/index.ts";
import { startServer } from "../server/support.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { launcher } from "../support/command.ts";
import { until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import {
  answers,
  breaksOff,
  isSilent,
  put,
  sends,
  startScriptedNode,
  type Step,
} from "./scripted-node.ts";

/** Sends an empty state, and keeps the connection open. */
const staysOpen: Step = (_request, response) => {
  response.writeHead(200).write("event: synced\nid: v1~1\ndata: {}\n\n");
};

function runWatch(url: string, ...args: readonly string[]) {
  const words = [launcher, "watch", "--endpoints", url, ...args];
  return promisify(execFile)(process.execPath, words, { timeout: limits.settleMs });
}

test("Clients with one address outlive the node at that address", async (context) => {
  const { cluster, urls } = await startCluster(context, { nodes: 3, shards: 2 });
  const connect = (url = urls[0]) => {
    const client = new Flotilla({ endpoints: url ?? "", timeout: limits.settleMs });
    context.after(() => client.close());
    return client;
  };
  const mirror = await connect().mirror({ prefix: "a" });
  const taking = connect().take("{q}/");
  const lock = await connect().lock("L", { ttl: "1h" });
  await cluster.kill("n1");

  const other = connect(urls[1]);
  await other.put("a", "1");
  await other.enqueue("{q}/", "job");
  await until("the mirror has the change", () => mirror.get("a") !== null);
  await (await taking).finish();
  await lock.release();
  assert.equal(await other.holder("L"), null);
});

describe("A lost connection", { concurrency: true }, () => {
  for (const [name, failing] of Object.entries({ dead: breaksOff, paused: isSilent })) {
    test(`to a ${name} node is reported by a mirror`, async (context) => {
      let works = true;
      const unanswered: (() => void)[] = [];
      let breakStream = () => {};
      const handle: Step = (request, response) => {
        if (!works) {
          unanswered.push(() => handle(request, response));
          failing(request, response);
        } else if (request.url === "/readyz") {
          answers(200, {})(request, response);
        } else {
          breakStream = () => failing(request, response);
          staysOpen(request, response);
        }
      };
      const node = await startScriptedNode(context, handle);
      await using client = new Flotilla({ endpoints: node.url });
      const states: boolean[] = [];
      const mirror = await client.mirror({ onConnection: (now) => states.push(now.isConnected) });
      assert.equal(mirror.isConnected, true);
      works = false;
      breakStream();
      await until("the loss is reported", () => !mirror.isConnected);
      works = true;
      unanswered.forEach((answer) => answer());
      await until("the return is reported", () => mirror.isConnected);
      assert.deepEqual(states, [false, true]);
      await client.close();
      await until("the end shows", () => !mirror.isConnected);
    });
  }

  for (const trouble of ["gets no changes", "hangs"]) {
    test(`is reported once if the node ${trouble}, without a probe`, async (context) => {
      const paths = new Set<string | undefined>();
      let [works, connections] = [true, 0];
      let fail = () => {};
      const node = await startScriptedNode(context, (request, response) => {
        paths.add(request.url?.split("?")[0]);
        connections += 1;
        response.writeHead(200, { "flotilla-liveness": "true" });
        const error = 'event: error\ndata: {"code":"no_leader","retryable":true}\n\n';
        fail = () => void (trouble === "hangs" || response.end(error));
        if (works) {
          response.write("event: synced\nid: v1~1\ndata: {}\n\nevent: live\ndata: {}\n\n");
        } else {
          // Another shard still delivers.
          const change = 'event: delete\nid: v1~2\ndata: {"key":"a","revision":"1"}\n\n';
          response.end(trouble === "hangs" ? "" : change + error);
        }
      });
      await using client = new Flotilla({ endpoints: node.url });
      const states: boolean[] = [];
      const mirror = await client.mirror({ onConnection: (now) => states.push(now.isConnected) });
      works = false;
      fail();
      await until("the loss is reported", () => !mirror.isConnected);
      const before = connections;
      await until("the client has tried again", () => connections > before);
      works = true;
      await until("the return is reported", () => mirror.isConnected);
      assert.deepEqual(states, [false, true]);
      assert.ok(!paths.has("/readyz"));
    });
  }

  test("is reported by a waiter", async (context) => {
    const node = await startScriptedNode(context, isSilent);
    await using client = new Flotilla({ endpoints: node.url });
    const stop = new AbortController();
    const onConnection = ({ isConnected }: { isConnected: boolean }) => stop.abort(isConnected);
    const taking = client.take("q/", { signal: stop.signal, onConnection });
    await assert.rejects(taking, (isConnected) => isConnected === false);
  });

  test("is reported by flotilla watch", async (context) => {
    let step = breaksOff;
    const node = await startScriptedNode(context, (request, response) => step(request, response));
    const watching = runWatch(node.url, "--count", "1");
    await once(watching.child.stderr ?? assert.fail(), "data");
    step = sends(put("a", "1"));
    assert.match((await watching).stderr, /^not connected, still trying: .*\nconnected again\n$/);
  });

  test("ends a lock in time even if its renewal hangs", async (context) => {
    const node = await startScriptedNode(context, answers(200, { token: "1" }));
    let token = Promise.resolve("t");
    await using client = new Flotilla({ endpoints: node.url, token: () => token });
    const lock = await client.lock("L", { ttl: "1s" });
    token = new Promise(() => {});
    await once(lock.signal, "abort");
    assert.equal(lock.remainingMs, 0);
  });
});

test("A mirror and a lock at a wrong address reject", async () => {
  const endpoints = `127.0.0.1:${await freePorts(1)}`;
  await using client = new Flotilla({ endpoints, timeout: "1s" });
  await assert.rejects(client.mirror(), { code: "unreachable" });
  await assert.rejects(client.lock("L"), { name: "NotDoneError" });
});

test("flotilla watch shows a reset, and the keys that were deleted meanwhile", async (context) => {
  const node = await startScriptedNode(
    context,
    sends(
      put("a", "1"),
      put("b", "2"),
      ["synced", "v1~2"],
      ["reset", "v1"],
      put("a", "1"),
      ["synced", "v1~5"],
      put("c", "6"),
    ),
  );
  const { stdout, stderr } = await runWatch(node.url, "--initial", "--count", "5");
  assert.equal(stdout, "put a 1\nput b 2\nreset\nput a 1\ndelete b\nsynced\nput c 6\n");
  assert.match(stderr, /changes were missed/);
});

describe("With a server,", () => {
  test("a mirror goes on after its callback has thrown or rejected", async (context) => {
    const server = await startServer();
    context.after(() => server.close());
    await using client = new Flotilla({ endpoints: (await server.listen()).url });
    const errors: unknown[] = [];
    await using mirror = await client.mirror({
      onChange: (key, entry) =>
        key === "later" ? Promise.reject(new RangeError()) : entry?.json(),
      onError: (error) => errors.push((error as Error).name),
    });
    await client.put("typo", "{percent: 5}");
    await client.put("later", "1");
    await client.put("good", { percent: 1 });
    await until("all has arrived", () => mirror.size === 3 && errors.length === 2);
    assert.deepEqual(errors.sort(), ["RangeError", "SyntaxError"]);
  });

  for (const how of ["aborted", "closed"]) {
    test(`a waiter has left the queue when it is ${how}`, async (context) => {
      const server = await startServer();
      context.after(() => server.close());
      const { url } = await server.listen();
      const waiters = async () =>
        (await server.request({ url: "/v1/locks/L" })).json<{ waiters: unknown[] }>().waiters
          .length;
      await using holder = new Flotilla({ endpoints: url });
      await using _held = await holder.lock("L");
      const client = new Flotilla({ endpoints: url });
      const stop = new AbortController();
      const refused = assert.rejects(client.lock("L", { signal: stop.signal }));
      await until("the client waits", async () => (await waiters()) > 0);
      if (how === "aborted") {
        stop.abort();
      }
      await client.close();
      assert.equal(await waiters(), 0);
      await refused;
    });
  }
});

test("A worker that is told to stop does not hide an unfinished job", async (context) => {
  const record = { value: "job", encoding: "utf8", revision: "1" };
  const taken = answers(200, { key: "q1", record, token: "2" });
  const node = await startScriptedNode(context, taken, breaksOff);
  await using client = new Flotilla({ endpoints: node.url, timeout: "1s" });
  const stop = new AbortController();
  const working = client.work("q/", { ttl: "1h", signal: stop.signal }, async () => stop.abort());
  await assert.rejects(working, { name: "OutcomeUnknownError" });
});
