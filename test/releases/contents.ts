import assert from "node:assert/strict";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { send, type Request } from "./directory.ts";

/** A request that finds stored data, with the status that it must get. */
export type Probe = readonly [status: number, ...request: Request];

/** Sends a request, and resolves to the body of its answer. */
export type Write = (...request: Request) => Promise<Readonly<Record<string, string>>>;

/** One kind of stored data. A release that stores a new kind adds one. */
interface Content {
  /** A route that a release must have for this kind. */
  readonly route: string;
  /** The feature level of this kind, if its route is older. */
  readonly level?: number;
  /** The node stores this kind only with the flags for this feature. */
  readonly needs?: "continuous backup" | "issuer";
  /** Stores the data, and returns the requests that find it. */
  readonly store: (write: Write) => Promise<readonly Probe[]>;
}

export const contents: readonly Content[] = [
  { route: "PUT /v1/kv/{}", store: keys },
  { route: "POST /v1/locks/{}", store: locks },
  { route: "POST /v1/txn", store: keptAnswers },
  { route: "PUT /v1/ttl-groups/{}", store: ttlGroups },
  { route: "POST /v1/queues/{}", store: queues },
  { route: "PATCH /v1/queues/{}", store: jobStates },
  { route: "PUT /v1/namespaces/{}", store: namespaces },
  { route: "POST /v1/restores", store: payloads },
  { route: "GET /v1/terraform-versions/{}", store: terraformVersions },
  { route: "PUT /v1/users/{}/limit", needs: "issuer", store: accessSettings },
  { route: "PUT /v1/queues/{}", level: 7, store: appointments },
  { route: "POST /v1/batch", level: 7, store: answersOfOtherRoutes },
  // Last, so that the feeds are as continuous backup has left them.
  { route: "GET /v1/backups/stored", needs: "continuous backup", store: feeds },
];

/** Returns a function that sends a request with the headers `identity`, and throws if it fails. */
export function writerTo(url: string, identity: object): Write {
  return async (line, payload = null, headers = {}) => {
    const { status, body } = await send(url, [line, payload, { ...identity, ...headers }]);
    // A request that joins the queue of a lock gets 423.
    assert.ok(status < 300 || status === 423, `${line}: ${JSON.stringify(body)}`);
    return body as Record<string, string>;
  };
}

async function keys(write: Write): Promise<readonly Probe[]> {
  for (let at = 0; at < 8; at++) {
    await write(`PUT /v1/kv/k/${at}`, `value ${at}`);
  }
  await write("PUT /v1/kv/k/1", { replaced: true });
  await write("DELETE /v1/kv/k/2");
  await write("POST /v1/kv/k/3?op=append", " and more");
  await write("PUT /v1/kv/k/expiring?ttl=30d", "for a month");
  await write("PUT /v1/kv/k/empty", "");
  const binary = { op: "put", key64: "ay__AA", value: "AP/+", encoding: "base64" };
  await write("POST /v1/batch", { operations: [binary] });
  const { next_cursor: cursor } = await write("GET /v1/kv?prefix=k/&limit=2");
  return [
    [200, "GET /v1/kv?prefix=k/"],
    [200, `GET /v1/kv?prefix=k/&limit=1&cursor=${cursor}`],
    [404, "GET /v1/kv/k/2"],
    [200, "PUT /v1/kv/k/0", "written after the restart"],
  ];
}

async function locks(write: Write): Promise<readonly Probe[]> {
  const { token } = await write("POST /v1/locks/l", { owner: "a", ttl: "1d", value: "here" });
  const canStay = JSON.stringify(await write("GET /openapi.json")).includes('"name":"stay"');
  await write(`POST /v1/locks/l?wait=200ms${canStay ? "&stay" : ""}`, { owner: "b", ttl: "1d" });
  return [
    [200, "GET /v1/locks"],
    [201, "PUT /v1/kv/{l}fenced", "", { "flotilla-fence": `l=${token}` }],
    [200, `DELETE /v1/locks/l?owner=a&token=${token}`],
    [200, "GET /v1/locks/l"],
  ];
}

async function keptAnswers(write: Write): Promise<readonly Probe[]> {
  const success = [{ op: "put", key: "n/txn", value: "2", previous: true }];
  const requests: readonly Request[] = [
    ["POST /v1/kv/n/count?op=increment", null, { "idempotency-key": "increment" }],
    ["PUT /v1/kv/n/put?previous=1", "2", { "idempotency-key": "put" }],
    ["POST /v1/txn", { success }, { "idempotency-key": "txn" }],
  ];
  for (const key of ["count", "put", "txn"]) {
    await write(`PUT /v1/kv/n/${key}`, "1");
  }
  const revisions = [];
  for (const request of requests) {
    revisions.push((await write(...request))["revision"]);
  }
  return [
    ...requests.map((each): Probe => [200, ...each]),
    [200, "GET /v1/kv?prefix=n/"],
    // Fails if the increment was applied again.
    [200, "DELETE /v1/kv/n/count", null, { "if-match": `"${revisions[0]}"` }],
  ];
}

async function ttlGroups(write: Write): Promise<readonly Probe[]> {
  await write("PUT /v1/ttl-groups/{g}group?ttl=1d");
  await write("PUT /v1/kv/{g}member?ttl=group:{g}group", "in the group");
  return [
    [200, "GET /v1/kv?prefix={g}"],
    [200, "DELETE /v1/ttl-groups/{g}group"],
    [404, "GET /v1/kv/{g}member"],
  ];
}

async function queues(write: Write): Promise<readonly Probe[]> {
  await write("PUT /v1/kv/{q}1", "claimed");
  await write("PUT /v1/kv/{q}2", "waiting");
  const { token } = await write("POST /v1/queues/{q}?ttl=1d");
  return [
    [200, "POST /v1/queues/{q}?ttl=1d"],
    [200, `DELETE /v1/queues/{q}1?token=${token}`],
    [200, "GET /v1/kv?prefix={q}"],
  ];
}

async function jobStates(write: Write): Promise<readonly Probe[]> {
  await write("PUT /v1/kv/{j}/1?delay=365d", "delayed");
  await write("PUT /v1/kv/{j}/2", "claimed");
  const { token } = await write("POST /v1/queues/{j}/?ttl=1d&attempts=1&failed={j}failed/");
  return [
    [404, "POST /v1/queues/{j}/"],
    [200, `PATCH /v1/queues/{j}/2?token=${token}`, { error: "no" }],
    [200, "GET /v1/queues/{j}failed/?jobs=true"],
  ];
}

async function appointments(write: Write): Promise<readonly Probe[]> {
  const at = new Date(Date.now() + 364 * 86_400_000).toISOString();
  await write(`PUT /v1/kv/{a}/1?at=${at}`, "at a time of day");
  // The job is due in the tests of later years, so no probe asks for its state.
  return [[200, "GET /v1/kv/{a}/1"]];
}

/** Each repetition would give another answer if its request were applied again. */
async function answersOfOtherRoutes(write: Write): Promise<readonly Probe[]> {
  await write("PUT /v1/ttl-groups/{r}group?ttl=1d");
  const { token } = await write("POST /v1/locks/r", { owner: "a", ttl: "1d" });
  await write("PUT /v1/roles/gone", { grants: [] });
  const operations = [1, 2].map((at) => ({ op: "increment", key: `{r}${at}` }));
  const requests: readonly Request[] = [
    ["POST /v1/batch", { operations }, { "idempotency-key": "batch" }],
    ["DELETE /v1/ttl-groups/{r}group", null, { "idempotency-key": "group" }],
    [`DELETE /v1/locks/r?owner=a&token=${token}`, null, { "idempotency-key": "lock" }],
    ["DELETE /v1/roles/gone", null, { "idempotency-key": "role" }],
  ];
  for (const request of requests) {
    await write(...request);
  }
  return [...requests.map((each): Probe => [200, ...each]), [200, "GET /v1/kv?prefix={r}"]];
}

/** Returns a key and its value for the JSON form of etcd's API. */
export function etcdPair(key: string, value: string): object {
  return { key: btoa(key), value: btoa(value) };
}

async function namespaces(write: Write): Promise<readonly Probe[]> {
  await write("PUT /v1/namespaces/shop", { quota_bytes: 2 ** 24, history_seconds: 0 });
  await write("POST /v3/lease/grant", { ID: "7", TTL: "86400" });
  await write("POST /v3/kv/put", etcdPair("price", "1"));
  await write("POST /v3/kv/put", etcdPair("deleted", "in the history"));
  await write("POST /v3/kv/put", etcdPair("price", "2"));
  await write("POST /v3/kv/deleterange", { key: btoa("deleted") });
  await write("POST /v3/kv/put", { ...etcdPair("leased", "payload ".repeat(256)), lease: "7" });
  const all = { key: "AA==", range_end: "AA==" };
  return [
    [200, "GET /v1/namespaces"],
    [200, "POST /v3/kv/range", all],
    [200, "POST /v3/kv/range", { ...all, revision: "3" }],
    [200, "POST /v3/lease/revoke", { ID: "7" }],
    [200, "POST /v3/kv/range", all],
  ];
}

/** Stores a value that goes to a payload file, and a large value. */
async function payloads(write: Write): Promise<readonly Probe[]> {
  await write("PUT /v1/kv/p/payload", "payload ".repeat(256));
  await write("PUT /v1/kv/p/large", "large value".repeat(100_000));
  // Each range has the border between two chunks.
  const ranges = [1, 3, 4].map((chunk) => `bytes=${chunk * 2 ** 18 - 8}-${chunk * 2 ** 18 + 8}`);
  return [
    [200, "GET /v1/kv?prefix=p/"],
    ...ranges.map((range): Probe => [206, "GET /v1/kv/p/large", null, { range }]),
  ];
}

async function terraformVersions(write: Write): Promise<readonly Probe[]> {
  await write("POST /v1/terraform/net", { version: 4, serial: 1 });
  await write("POST /v1/terraform/net", { version: 4, serial: 2 });
  return [
    [200, "GET /v1/terraform-versions/net"],
    [200, "GET /v1/terraform/net"],
    [200, "GET /v1/kv/terraform/{net}/state/versions/0000000001"],
  ];
}

async function accessSettings(write: Write): Promise<readonly Probe[]> {
  const claims = [{ name: "sub", value: "checkout" }];
  await write("POST /v1/users/app/logins", { issuer: "corp", claims });
  await write("PUT /v1/users/app/limit", { operations: 1000, bytes: 2 ** 20 });
  return [[200, "GET /v1/users/app"]];
}

/** Leaves stamped entries in the logs, changes in the feeds, and a chain in the meta shard. */
async function feeds(write: Write): Promise<readonly Probe[]> {
  await untilArchived(write);
  await write("PUT /v1/kv/f/archived", "in a segment");
  await untilArchived(write);
  await write("PUT /v1/kv/f/waiting", "in the feed");
  await write("DELETE /v1/kv/f/archived");
  return [[200, "GET /v1/kv?prefix=f/"]];
}

/** Waits until continuous backup has stored the present state. Returns a moment that has it. */
export async function untilArchived(write: Write): Promise<string> {
  const at = new Date(Date.now() + 5);
  await eventually("the backup has a later moment", limits.settleMs, async () => {
    const { continuous } = await write("GET /v1/backups");
    return new Date(Object(continuous).point_at) > at || null;
  });
  return at.toISOString();
}

/**
 * Stores users, and returns the header with which an administrator sends all further requests. Must
 * be the first write, because each user has idempotency keys of its own.
 */
export async function users(write: Write) {
  await write("PUT /v1/roles/reader", { grants: [{ prefix: "k/", permissions: ["read"] }] });
  await write("PUT /v1/users/app", { roles: ["reader"] });
  await write("PUT /v1/users/root", { roles: ["admin"] });
  const tokenOf = async (user: string) => {
    const { token } = await write(`POST /v1/users/${user}/tokens`, {});
    return { authorization: `Bearer ${token}` };
  };
  const app = await tokenOf("app");
  const probes: readonly Probe[] = [
    [200, "GET /v1/users"],
    [200, "GET /v1/roles"],
    [200, "GET /v1/kv/k/3", null, app],
    [403, "PUT /v1/kv/k/3", "", app],
    [401, "GET /v1/kv/k/3", null, { authorization: "" }],
  ];
  return { probes, administrator: await tokenOf("root") };
}
