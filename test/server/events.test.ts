import assert from "node:assert/strict";
import { get } from "node:http";
import { test } from "node:test";
import { queryObjects } from "node:v8";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { namespaceEvents } from "../../server/control/reconfiguration/namespaces/events.ts";
import { EventLog } from "../../server/telemetry/event-log.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

const lost = (node: string) =>
  ({ kind: "node_lost", detail: `lost ${node}`, nodeId: NodeId(node) }) as const;

test("a reader gets the kept events, then each new one, and can continue after any", async () => {
  const log = new EventLog("7");
  const reader = new AbortController();
  for (let count = 0; count < 1002; count += 1) {
    log.add(lost(`n${count}`));
  }
  const events = log.follow(null, reader.signal);
  const first = await events.next();
  assert.equal(first.value?.id, "7-2", "only the last 1,000 events are kept");
  const later = log.follow("7-1001", reader.signal);
  const next = later.next();
  log.add(lost("late"));
  assert.equal((await next).value?.nodeId, "late");
  const afterRestart = log.follow("6-1001", reader.signal);
  assert.equal((await afterRestart.next()).value?.id, "7-3", "ids of an earlier start are unknown");
  const last = later.next();
  reader.abort();
  assert.equal((await last).done, true);
});

test("GET /v1/events sends events as they happen", async () => {
  const server = await startServer();
  const { url } = await server.listen();
  const abort = new AbortController();
  const answer = await fetch(`${url}/v1/events`, { signal: abort.signal });
  assert.equal(answer.headers.get("content-type"), "text/event-stream");
  server.events.add({
    kind: "leader_changed",
    detail: "n2 leads shard 3",
    nodeId: NodeId("n2"),
    shard: ShardId(3),
    durationMs: 212.4,
  });
  let text = "";
  for await (const chunk of answer.body?.pipeThrough(new TextDecoderStream()) ?? []) {
    text += chunk;
    if (text.includes("data: ")) {
      break;
    }
  }
  assert.match(text, /event: message\nid: 1-0\ndata: /);
  const { at, ...data } = JSON.parse(/data: (.*)/.exec(text)?.[1] ?? "");
  assert.ok(Math.abs(Date.now() - Date.parse(at)) < 60_000);
  const detail = "n2 leads shard 3";
  assert.deepEqual(data, {
    kind: "leader_changed",
    detail,
    node_id: "n2",
    shard: 3,
    duration_ms: 212,
  });
  abort.abort();
  await server.close();
});

test("copies of the events of other nodes are sent only on request", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  server.events.add({ kind: "prefix_deleted", detail: "there", isCopy: true });
  server.events.add({ kind: "prefix_deleted", detail: "here" });
  const { url } = await server.listen();
  const details = async (query: string) => {
    const answer = await fetch(`${url}/v1/events${query}`);
    let text = "";
    for await (const chunk of answer.body?.pipeThrough(new TextDecoderStream()) ?? []) {
      text += chunk;
      if (text.includes('"here"')) {
        break;
      }
    }
    return text.match(/t?here/g);
  };
  assert.deepEqual(await details(""), ["here"]);
  assert.deepEqual(await details("?copies=1"), ["there", "here"]);
});

test("a stream that has ended leaves no signals or promises behind", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const { url } = await server.listen();
  const streams = 200;
  const objectsAfterStreams = async (): Promise<number> => {
    for (let count = 0; count < streams; count += 1) {
      await new Promise((resolve) => {
        get(`${url}/v1/events?timeout=1ms`, (answer) => answer.resume().once("close", resolve));
      });
    }
    return (
      queryObjects(AbortSignal, { format: "count" }) + queryObjects(Promise, { format: "count" })
    );
  };
  const before = await objectsAfterStreams();
  const added = (await objectsAfterStreams()) - before;
  assert.ok(added < streams / 2, `${added} more objects`);
});

test("a deletion or a restore names its prefix only to users who may read it", async (context) => {
  const access = new MemoryAccess();
  const server = await startServer({}, { access: access.control });
  context.after(() => server.close());
  access.administrator("root");
  access.grant("monitor", [["", "metrics"]]);
  access.grant("ann", [
    ["", "metrics"],
    ["payroll/", "read"],
  ]);
  const keys = { user: "root", prefix: Buffer.from("payroll/"), count: 1 };
  server.events.add({ kind: "prefix_restored", detail: "root has restored payroll/", keys });
  server.events.add({
    kind: "prefix_deleted",
    detail: "root has deleted payroll/",
    keys: { ...keys, isAtLeast: true },
  });
  const { url } = await server.listen();
  for (const user of ["root", "ann", "monitor"]) {
    const headers = { authorization: `Bearer ${access.tokenOf(user)}` };
    const answer = await fetch(`${url}/v1/events`, { headers });
    let text = "";
    for await (const chunk of answer.body?.pipeThrough(new TextDecoderStream()) ?? []) {
      text += chunk;
      if (/prefix_deleted.*\n/.test(text)) {
        break;
      }
    }
    assert.match(text, /has restored[^]*has deleted/);
    assert.equal(text.includes('"written_keys":1'), user !== "monitor", text);
    assert.equal(text.includes('"deleted_keys":1,"at_least":true'), user !== "monitor", text);
    assert.equal(/payroll|root/.test(text), user !== "monitor", text);
  }
});

test("an event calls a namespace by its name", async () => {
  const log = new EventLog("1", { namespaceOf: (shard) => (shard === 1_000_001 ? "k8s" : null) });
  const events = log.follow(null, new AbortController().signal);
  for (const [detail, shown = detail] of [
    ["n2 leads shard 1000001, which had none", "n2 leads the namespace k8s, which had none"],
    [
      "handing over shards 3, 1000001 to n2",
      "handing over shards 3, 1000001 (namespace k8s) to n2",
    ],
    ["shard 1000001 (namespace k8s) waits"],
    ["n2 leads shard 3"],
    ["n2 leads shard 1000002"],
    ["1000001 keys were deleted"],
  ]) {
    log.add({ kind: "leader_changed", detail });
    assert.equal((await events.next()).value.detail, shown);
  }
  const detail = 'a client has deleted 1 key with the prefix "shard 1000001"';
  log.add({ kind: "prefix_deleted", detail, keys: { prefix: Buffer.from("shard 1000001") } });
  assert.equal((await events.next()).value.detail, detail);
});

test("an event gives the quota and the history of a namespace in readable units", () => {
  const namespace = { name: "k8s", isOpen: true, quotaBytes: 2 ** 31, historyMs: 3_600_000 };
  const [{ detail }] = namespaceEvents({ shards: [] }, { shards: [{ id: 1_000_001, namespace }] });
  assert.match(detail, /a quota of 2\.0 GiB and a history of 1 h 0 min$/);
});

test("a kept event holds only the bytes of its prefix, and not the buffer around them", async () => {
  const log = new EventLog("run");
  const keys = { user: null, prefix: Buffer.alloc(65_536, "a").subarray(0, 2), count: 1 };
  log.add({ kind: "prefix_deleted", detail: "", keys });
  const { value } = await log.follow(null, new AbortController().signal).next();
  assert.equal(Buffer.from(value.keys.prefix.buffer).toString(), "aa");
});
