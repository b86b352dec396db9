/** For each route: requests, and what they get while some shards cannot work. */
import { blockOf } from "../../storage/backup/records/records.ts";
import { outlineOf, recordOf } from "../server/repeat-table.ts";

/** The method and target of a request, its body, and its headers. An object is sent as JSON. */
export type Sent = readonly [line: string, body?: string | object, headers?: object];

/** The names that one case may use. No other case has them. */
export interface Names {
  /** A name whose tag puts it on the shard that the case is about. */
  readonly own: string;
  /** A name on a shard that works. */
  readonly good: string;
  /** A name without a tag, so that keys with this prefix are on all shards. */
  readonly wide: string;
  /** Sends a request before the fault. Resolves to its JSON. */
  readonly before: (...sent: Sent) => Promise<ReturnType<typeof JSON.parse>>;
  /** A node that stays alive, and a shard with a vote on it. */
  readonly node: string;
  readonly machine: string;
  readonly shard: number;
}

/**
 * The shards that a request needs. It must be refused if they are lost, and must work otherwise.
 *
 * - `own`: the shard of `Names.own`. The case runs for a lost shard, and for one that works.
 * - `all`: all data shards. `majorities`: the same, but a halted shard will do.
 * - `some`: shards that the server chooses, so both results are right.
 * - `meta`: shard 0. `change`: the same, and it changes the cluster, so it runs last.
 */
export type Need =
  | "nothing"
  | "own"
  | "all"
  | "majorities"
  | "some"
  | "namespace"
  | "meta"
  | "change";

export interface Case {
  readonly need: Need;
  readonly make: (names: Names) => Sent | Promise<Sent>;
  /** The status with which the request works, if that is no success. */
  readonly status?: number;
}

const needing =
  (need: Need) =>
  (make: Case["make"] | string, status?: number): Case => ({
    need,
    make: typeof make === "string" ? () => [make] : make,
    ...(status && { status }),
  });
const nothing = needing("nothing");
const own = needing("own");
const all = needing("all");
const some = needing("some");
const meta = needing("meta");
const change = needing("change");

export const large = "x".repeat(1_100_000);
const once = (name: string) => ({ "idempotency-key": name });
const base64 = (name: string) => Buffer.from(name).toString("base64url");
const putOf = (key: string) => ({ op: "put", key, value: "1" });
const holder = { owner: "a", ttl: "1h" };

/** A case of a key that exists. */
const onKey = (make: (names: Names) => Sent, need = own): Case =>
  need(async (names) => {
    await names.before(`PUT /v1/kv/${names.own}?ttl=1h`, "1");
    return make(names);
  });

/** A case of a queue that has a free job. */
const onQueue = (make: (names: Names) => Sent): Case =>
  own(async (names) => {
    await names.before(`PUT /v1/kv/${names.own}/1`, "1");
    return make(names);
  });

/** A case of a lock that is held. */
const onLock = (make: (names: Names, token: string) => Sent, status?: number): Case =>
  own(
    async (names) => make(names, (await names.before(`POST /v1/locks/${names.own}`, holder)).token),
    status,
  );

/** A case of a queue with a taken job. */
const onJob = (make: (url: string) => Sent): Case =>
  own(async ({ own, before }) => {
    await before(`PUT /v1/kv/${own}/1`, "job");
    const { token } = await before(`POST /v1/queues/${own}/?ttl=1h`);
    return make(`/v1/queues/${own}/1?token=${token}`);
  });

/** A case of a queue without a tag, which has jobs on all shards. */
const onWideQueue = (query: string): Case =>
  nothing(async ({ wide, before }) => {
    const operations = Array.from({ length: 40 }, (_, at) => putOf(`${wide}/${at}`));
    await before("POST /v1/batch", { operations });
    return [`POST /v1/queues/${wide}/${query}`];
  });

const keys: Record<string, readonly Case[]> = {
  putKey: [
    own(({ own }) => [`PUT /v1/kv/${own}`, "1"]),
    own(({ own }) => [`PUT /v1/kv/${own}?ttl=1h`, "1", once(own)]),
    some(({ good }) => [`PUT /v1/kv/${good}`, large]),
    some(({ wide }) => [`PUT /v1/kv/${wide}`, large + large, once(wide)]),
    onLock(({ own, good }, token) => [
      `PUT /v1/kv/${good}`,
      "1",
      { "flotilla-fence": `${own}=${token}` },
    ]),
    own(async ({ own, before }) => {
      await before(`PUT /v1/ttl-groups/${own}?ttl=1h`);
      return [`PUT /v1/kv/${own}?ttl=group:${own}`, "1"];
    }),
  ],
  getKey: [
    onKey(({ own }) => [`GET /v1/kv/${own}`]),
    onKey(({ own }) => [`GET /v1/kv/${own}?wait=50s`]),
    onKey(({ own }) => [`GET /v1/kv/${own}?consistency=lease`]),
    onKey(({ own }) => [`GET /v1/kv/${own}?consistency=stale`], nothing),
    // Any replica may serve a chunk.
    nothing(async ({ good, before }) => {
      await before(`PUT /v1/kv/${good}`, large);
      return [`GET /v1/kv/${good}`];
    }),
  ],
  headKey: [onKey(({ own }) => [`HEAD /v1/kv/${own}`])],
  updateKey: ["increment", "append", "touch&ttl=2h"].map((op) =>
    onKey(({ own }) => [`POST /v1/kv/${own}?op=${op}`]),
  ),
  deleteKey: [onKey(({ own }) => [`DELETE /v1/kv/${own}`])],
  listKeys: [
    onKey(({ own }) => [`GET /v1/kv?prefix=${own}`]),
    onKey(({ own }) => [`GET /v1/kv?prefix=${own}&count=true`]),
    onKey(({ own }) => [`GET /v1/kv?key64=${base64(own)}`]),
    ...["reverse=true", "count=true", "delimiter=/", "consistency=snapshot"].map((query) =>
      all(({ wide }) => [`GET /v1/kv?prefix=${wide}&${query}`]),
    ),
    ...["partial=true", "partial=true&reverse=true", "consistency=stale"].map((query) =>
      nothing(({ wide }) => [`GET /v1/kv?prefix=${wide}&${query}`]),
    ),
  ],
  deleteKeys: [
    onKey(({ own }) => [`DELETE /v1/kv?prefix=${own}`]),
    all(({ wide }) => [`DELETE /v1/kv?prefix=${wide}`]),
    all(({ wide }) => [`DELETE /v1/kv?prefix=${wide}`, "", once(wide)]),
  ],
  runBatch: [
    own(({ own }) => ["POST /v1/batch", { operations: [putOf(own)] }]),
    onKey(({ own }) => ["POST /v1/batch", { operations: [{ op: "get", key: own }] }]),
  ],
  runTransaction: [
    own(({ own }) => ["POST /v1/txn", { success: [putOf(own)] }]),
    own(({ own, good }) => ["POST /v1/txn", { success: [good, own].map(putOf) }]),
    own(({ own, good }) => ["POST /v1/txn", { success: [own, good].map(putOf) }, once(own)]),
    own(({ own, good }) => [
      "POST /v1/txn",
      {
        compare: [{ key: own, target: "exists", value: false }],
        success: [{ op: "get", key: good }],
      },
    ]),
  ],
  runCombined: [
    own(({ own }) => {
      const part = { method: "DELETE", path: `/v1/kv/${encodeURIComponent(own)}` };
      return ["POST /v1/combined", `${JSON.stringify(part)}\n`];
    }),
  ],
  watchKeys: [
    onKey(({ own }) => [`GET /v1/watch?key=${own}&initial=true`]),
    all(({ wide }) => [`GET /v1/watch?prefix=${wide}`]),
    all(({ wide }) => [`GET /v1/watch?prefix=${wide}&initial=true`]),
  ],
  openWatchStream: [
    onKey(({ own }) => ["POST /v1/watch", { watches: [{ id: 1, query: `key=${own}&initial` }] }]),
  ],
  changeWatchStream: [
    nothing(() => ["PATCH /v1/watch", { stream: "none", sequence: 1, watches: [] }], 404),
  ],
  keepGroup: [own(({ own }) => [`PUT /v1/ttl-groups/${own}?ttl=1h`])],
  endGroup: [
    own(async ({ own, before }) => {
      await before(`PUT /v1/ttl-groups/${own}?ttl=1h`);
      return [`DELETE /v1/ttl-groups/${own}`];
    }),
  ],
};

const coordination: Record<string, readonly Case[]> = {
  acquireLock: ["", "?wait=50s", "?wait=50s&stay=true"].map((query) =>
    own(({ own }) => [`POST /v1/locks/${own}${query}`, holder]),
  ),
  renewLock: [onLock(({ own }, token) => [`PUT /v1/locks/${own}`, { ...holder, token }])],
  releaseLock: [onLock(({ own }) => [`DELETE /v1/locks/${own}?owner=a`])],
  getLock: [onLock(({ own }) => [`GET /v1/locks/${own}`])],
  listLocks: [
    onLock(({ own }) => [`GET /v1/locks?prefix=${own}`]),
    all(({ wide }) => [`GET /v1/locks?prefix=${wide}`]),
  ],
  enqueueKey: [
    own(({ own }) => [`PUT /v1/queues/${own}/`, "job", once(own)]),
    some(({ wide }) => [`PUT /v1/queues/${wide}/`, "job"]),
  ],
  takeKey: [
    onQueue(({ own }) => [`POST /v1/queues/${own}/?wait=50s`]),
    onQueue(({ own }) => [`POST /v1/queues/${own}/`, "", once(own)]),
    ...["", "?wait=50s", "?count=3"].map(onWideQueue),
    // Nobody knows whether this queue is empty.
    all(({ wide }) => [`POST /v1/queues/${wide}/`]),
    all(({ wide }) => [`POST /v1/queues/${wide}/?wait=50s`]),
  ],
  showQueue: [
    own(({ own }) => [`GET /v1/queues/${own}/`]),
    all(({ wide }) => [`GET /v1/queues/${wide}/?jobs=true`]),
  ],
  finishKey: [onJob((url) => [`DELETE ${url}`])],
  failJob: [onJob((url) => [`PATCH ${url}`, { error: "bad" }])],
  requeueJobs: [
    own(async ({ own, good, before }) => {
      await before(`PUT /v1/kv/${good}/1`, "job");
      return ["POST /v1/requeue", { from: `${good}/`, to: `${own}/` }, once(own)];
    }),
    all(({ wide, good }) => ["POST /v1/requeue", { from: `${wide}/`, to: `${good}/` }]),
  ],
};

const stateOf = (serial: number, more = "") => JSON.stringify({ version: 4, serial, more });

/** A case of a state that exists. Its name is its tag, so the server chooses its shard. */
const onState = (method: string, body?: string, route = "terraform", query = ""): Case =>
  some(async ({ wide, before }) => {
    await before(`POST /v1/terraform/${wide}`, stateOf(1));
    return [`${method} /v1/${route}/${wide}${query}`, body ?? ""];
  });

const terraform: Record<string, readonly Case[]> = {
  putTerraformState: [onState("POST", stateOf(2)), onState("POST", stateOf(2, large))],
  putTerraformStateByPut: [onState("PUT", stateOf(2))],
  putTerraformStateByPatch: [onState("PATCH", stateOf(2))],
  getTerraformState: [onState("GET")],
  deleteTerraformState: [onState("DELETE")],
  lockTerraformState: [onState("LOCK", '{"ID":"a"}')],
  unlockTerraformState: [onState("UNLOCK")],
  listTerraformVersions: [onState("GET", "", "terraform-versions")],
  restoreTerraformVersion: [onState("POST", "", "terraform-versions", "?version=1")],
};

/** A case of a user or a role that exists. */
const onNamed = (kind: "users" | "roles", method: string, path = "", body?: object): Case =>
  (method === "GET" ? nothing : meta)(async ({ wide, before }) => {
    await before(`PUT /v1/${kind}/${wide}`, kind === "users" ? { roles: [] } : { grants: [] });
    return [`${method} /v1/${kind}/${wide}${path}`, body ?? ""];
  });

const loginOf = (value: string) => ({ issuer: "corp", claims: [{ name: "sub", value }] });

/** A case that deletes a token or a login rule. */
const deleting = (kind: "tokens" | "logins"): Case =>
  meta(async ({ wide, before }) => {
    const url = `/v1/users/${wide}`;
    await before(`PUT ${url}`, { roles: [] });
    const { id } = await before(`POST ${url}/${kind}`, kind === "tokens" ? {} : loginOf(wide));
    return [`DELETE ${url}/${kind}/${id}`];
  });

const access: Record<string, readonly Case[]> = {
  getAccess: [nothing("GET /v1/access")],
  listRoles: [meta("GET /v1/roles"), nothing("GET /v1/roles?consistency=stale")],
  getRole: [onNamed("roles", "GET"), meta("GET /v1/roles/nobody", 404)],
  putRole: [onNamed("roles", "PUT", "", { grants: [] })],
  deleteRole: [onNamed("roles", "DELETE")],
  listUsers: [meta("GET /v1/users"), nothing("GET /v1/users?consistency=stale")],
  getUser: [onNamed("users", "GET"), meta("GET /v1/users/nobody", 404)],
  putUser: [onNamed("users", "PUT", "", { roles: [] })],
  deleteUser: [onNamed("users", "DELETE")],
  createToken: [onNamed("users", "POST", "/tokens", {})],
  deleteToken: [deleting("tokens")],
  addLogin: [
    meta(async ({ wide, before }) => {
      await before(`PUT /v1/users/${wide}`, { roles: [] });
      return [`POST /v1/users/${wide}/logins`, loginOf(wide)];
    }),
  ],
  deleteLogin: [deleting("logins")],
  putLimit: [onNamed("users", "PUT", "/limit", { operations: 7 })],
  deleteLimit: [onNamed("users", "DELETE", "/limit")],
};

const views: Record<string, readonly Case[]> = {
  getTokens: [nothing("GET /v1/cluster/tokens")],
  getCluster: [nothing("GET /v1/cluster")],
  listNodes: [nothing("GET /v1/nodes")],
  getSizes: [nothing("GET /v1/cluster/sizes")],
  locateKey: [nothing("GET /v1/cluster/ring/a")],
  getUsage: [nothing("GET /v1/usage")],
  canStopNodes: [nothing(({ node }) => [`GET /v1/nodes/can-stop?id=${node}`])],
  listScrapeTargets: [nothing("GET /v1/nodes/targets")],
  listJobs: [nothing("GET /v1/jobs")],
  getJob: [nothing("GET /v1/jobs/99", 404)],
  getBackups: [nothing("GET /v1/backups")],
  listBackups: [nothing("GET /v1/backups/stored")],
  planRecovery: [nothing("GET /v1/recovery/plan")],
  applyRecovery: [nothing("POST /v1/recovery/plans/0123456789ab/apply", 409)],
  listNamespaces: [meta("GET /v1/namespaces"), nothing("GET /v1/namespaces?consistency=stale")],
  getNamespace: [nothing("GET /v1/namespaces/default"), meta("GET /v1/namespaces/none", 404)],
  listNamespaceKeys: [needing("namespace")("GET /v1/namespaces/default/keys")],
  watchCluster: [nothing("GET /v1/events")],
  getLoadHistory: [nothing("GET /v1/nodes/history")],
  getCompaction: [nothing("GET /v1/compaction")],
  getLiveness: [nothing("GET /livez")],
  getReadiness: [nothing("GET /readyz")],
  getMetrics: [nothing("GET /metrics")],
  listSlowRequests: [nothing("GET /v1/debug/slow")],
  listHotKeys: [nothing("GET /v1/debug/hot-keys")],
  getHealth: [nothing("GET /v1/health")],
  getStandby: [meta("GET /v1/restores/standby")],
  getSwitchover: [meta("GET /v1/restores/switchover")],
  // It must not close a cluster that it cannot close completely.
  stepSwitchover: [all("POST /v1/restores/switchover?action=close&standby_id=0123456789abcdef")],
  takeBackup: [needing("majorities")("POST /v1/backups")],
};

const report = { target: "/a", taken_at: new Date().toISOString(), size_bytes: 0, key_count: 0 };
const head = { type: "namespace", quotaBytes: 0, historyMs: 0, revision: 5, keys: 0 } as const;

/** These run in their order. Each may also be refused for a reason of its own. */
const changes: Record<string, readonly Case[]> = {
  reportBackup: [change(() => ["PUT /v1/backups/manual", report])],
  startCompaction: [change("POST /v1/compaction")],
  restorePrefix: [
    change(({ own }) => [`POST /v1/restores/prefix?backup_id=b&prefix=${own}`, recordOf(own)]),
  ],
  beginRestore: [change(() => ["POST /v1/restores?run=a", outlineOf("b")])],
  restoreRecords: [change(({ own }) => ["POST /v1/restores/records?run=a", recordOf(own)])],
  finishRestore: [change(() => ["POST /v1/restores/finish?run=a", outlineOf("b")])],
  followRestore: [
    change(() => [
      "POST /v1/restores/standby?run=a&previous_run=a&target=t&chain=c&applied=0&applying=0",
      outlineOf("b"),
    ]),
  ],
  listStandby: [change("POST /v1/restores/contents?run=a")],
  abandonRestore: [change("POST /v1/restores/abandon")],
  putNamespace: [change(() => ["PUT /v1/namespaces/new", {}])],
  loadNamespace: [
    change(() => ["POST /v1/restores/namespace?step=begin", blockOf({ ...head, name: "loaded" })]),
  ],
  deleteNamespace: [change("DELETE /v1/namespaces/default")],
  transferShard: [change(({ node, shard }) => [`POST /v1/shards/${shard}/transfer?to=${node}`])],
  setLeaderZones: [change(() => ["PUT /v1/leader-zones", { leader_zones: [] }])],
  addShards: [change(() => ["POST /v1/shards", { add: 1 }])],
  cancelJob: [change("DELETE /v1/jobs/1")],
  removeShard: [change(({ shard }) => [`DELETE /v1/shards/${shard}`])],
  setReplicationFactor: [change(() => ["PUT /v1/replication-factor", { replication_factor: 5 }])],
  drainNode: [change(({ node }) => [`POST /v1/nodes/${node}/drain`])],
  removeNode: [change(({ node }) => [`DELETE /v1/nodes/${node}`])],
  undrainNode: [change(({ node }) => [`POST /v1/nodes/${node}/undrain`])],
  drainMachine: [change(({ machine }) => [`POST /v1/machines/${machine}/drain`])],
  removeMachine: [change(({ machine }) => [`DELETE /v1/machines/${machine}`])],
  undrainMachine: [change(({ machine }) => [`POST /v1/machines/${machine}/undrain`])],
};

/** The cases by `operationId`. A route that takes its name as `key64` has those of its twin. */
export const routeCases: Readonly<Record<string, readonly Case[]>> = {
  ...keys,
  ...coordination,
  ...terraform,
  ...access,
  ...views,
  ...changes,
};
