/** For each route that writes: how it is safe to repeat, and a scene that shows it. */
import assert from "node:assert/strict";
import {
  type BackupRecord,
  blockOf,
  standbyBackupId,
} from "../../storage/backup/records/records.ts";
import { Revision } from "../../cluster/types.ts";
import { until } from "../support/eventually.ts";
import { type Document, operationsOf } from "./examples.ts";

/** The method and target of a request, and its body. An object is sent as JSON. */
export type Sent = readonly [line: string, body?: string | object];

/** The answer to a request. */
export interface Answer {
  readonly status: number;
  readonly text: string;
  readonly json: ReturnType<typeof JSON.parse>;
}

/** Another client of the cluster. */
export interface Other {
  /** Sends a request that must succeed. Resolves to its JSON. */
  (...sent: Sent): Promise<Answer["json"]>;
  /** Resolves to the answer to a GET, whatever its status is. */
  read(target: string, mayBeStale?: boolean): Promise<Answer>;
}

/** A request, the write of another client after it, and the state that its repetition must keep. */
export interface Scene {
  readonly request: Sent;
  /** Gets the JSON of the first answer. */
  readonly later: (first: Answer["json"]) => Promise<unknown>;
  readonly state: () => Promise<unknown>;
  /** The status of the repetition, if it does not get the first answer. */
  readonly status?: number;
  /** Runs when a scene of the whole cluster is over. */
  readonly end?: () => Promise<unknown>;
}

/** The scenes of one operation. */
export interface Entry {
  /**
   * `key`: the route honours `Idempotency-Key`. `parts`: its parts have keys of their own.
   * `nature`: a repetition without a key changes nothing that came later.
   */
  readonly safety: "key" | "parts" | "nature";
  /**
   * `keys` run side by side, and stay in place. The others change the whole cluster: `empty` ones
   * need it without keys, and `lost` ones without its majority.
   */
  readonly place: "keys" | "empty" | "cluster" | "lost";
  /** Each gets a name that no other scene has. */
  readonly scenes: readonly ((other: Other, name: string) => Scene | Promise<Scene>)[];
}

type Scenes = Entry["scenes"];
const keyed = (...scenes: Scenes): Entry => ({ safety: "key", place: "keys", scenes });
const whole = (...scenes: Scenes): Entry => ({ safety: "key", place: "cluster", scenes });
const restoring = (safety: Entry["safety"], ...scenes: Scenes): Entry => {
  return { safety, place: "empty", scenes };
};

const keysOf = (other: Other, prefix: string) => async () =>
  (await other(`GET /v1/kv?prefix=${prefix}`)).items.map(({ key, revision }) => [key, revision]);
const shown = (other: Other, target: string) => async () => {
  const { status, text } = await other.read(target);
  return status === 200 ? text : status;
};

/** The scene of a request after which another client puts the key `name`. */
function onKey(request: (name: string) => Sent): Scenes[number] {
  return async (other, name) => {
    await other(`PUT /v1/kv/${name}?ttl=1h`, "1");
    const later = () => other(`PUT /v1/kv/${name}`, "7");
    const state = async () => [await keysOf(other, name)(), await ttlOf(other, name)];
    return { request: request(name), later, state };
  };
}

const ttlOf = async (other: Other, name: string) =>
  (await other(`GET /v1/kv?prefix=${name}`)).items[0]?.ttl_ms;
const putOf = (key: string) => ({ op: "put", key, value: "first" });

const keys: Record<string, Entry> = {
  putKey: keyed(
    onKey((name) => [`PUT /v1/kv/${name}`, "first"]),
    onKey((name) => [`PUT /v1/kv/${name}?previous=true`, "x".repeat(1_100_000)]),
  ),
  deleteKey: keyed(onKey((name) => [`DELETE /v1/kv/${name}`])),
  deleteKeys: keyed(
    onKey((name) => [`DELETE /v1/kv?prefix=${name}`]),
    onKey((name) => [`DELETE /v1/kv?key64=${Buffer.from(name).toString("base64url")}`]),
  ),
  updateKey: keyed(
    onKey((name) => [`POST /v1/kv/${name}?op=increment`]),
    onKey((name) => [`POST /v1/kv/${name}?op=append`, "0"]),
    onKey((name) => [`POST /v1/kv/${name}?op=touch&ttl=2h`]),
  ),
  runBatch: keyed(
    onKey((name) => ["POST /v1/batch", { operations: [name, `${name}a`, `${name}b`].map(putOf) }]),
  ),
  runTransaction: keyed(
    onKey((name) => ["POST /v1/txn", { success: [`${name}a`, `${name}b`, name].map(putOf) }]),
  ),
  runCombined: {
    ...keyed(
      onKey((name) => {
        const headers = { "idempotency-key": name };
        const part = { method: "DELETE", path: `/v1/kv/${name}`, headers };
        return ["POST /v1/combined", `${JSON.stringify(part)}\n`];
      }),
    ),
    safety: "parts",
  },
  keepGroup: keyed((other, name) => ({
    request: [`PUT /v1/ttl-groups/${name}?ttl=1h`],
    later: async () => {
      await other(`PUT /v1/ttl-groups/${name}?ttl=2h`);
      await other(`PUT /v1/kv/${name}?ttl=group:${name}`, "member");
    },
    state: () => ttlOf(other, name),
  })),
  endGroup: keyed(async (other, name) => {
    const fill = async () => {
      await other(`PUT /v1/ttl-groups/${name}?ttl=1h`);
      await other(`PUT /v1/kv/${name}?ttl=group:${name}`, "member");
    };
    await fill();
    return { request: [`DELETE /v1/ttl-groups/${name}`], later: fill, state: keysOf(other, name) };
  }),
};

/** The scene of a request for a lock, which the same owner then acquires again. */
function onLock(request: (url: string) => Sent, status?: number): Scenes[number] {
  return async (other, name) => {
    const url = `/v1/locks/${name}`;
    const later = () => other(`POST ${url}`, { owner: "a", ttl: "2h" });
    await later();
    return { request: request(url), later, state: shown(other, url), ...(status && { status }) };
  };
}

/** The scene of a request about a taken job. Another client then puts and takes it again. */
function onJob(request: (url: string) => Sent): Scenes[number] {
  return async (other, name) => {
    const later = async () => {
      await other(`PUT /v1/kv/${name}/1`, "job");
      return other(`POST /v1/queues/${name}/?ttl=1h`);
    };
    const { token } = await later();
    const state = shown(other, `/v1/queues/${name}/?jobs=true`);
    return { request: request(`/v1/queues/${name}/1?token=${token}`), later, state };
  };
}

function onRequeue(more: (name: string) => object): Scenes[number] {
  return async (other, name) => {
    const put = (job: number) => other(`PUT /v1/kv/${name}/failed/${job}`, "job");
    const later = () => Promise.all([1, 2, 3, 4].map(put));
    await Promise.all([1, 2, 3].map(put));
    const body = { from: `${name}/failed/`, to: `${name}/mail/`, ...more(name) };
    return { request: ["POST /v1/requeue", body], later, state: keysOf(other, name) };
  };
}

const coordination: Record<string, Entry> = {
  acquireLock: keyed(onLock((url) => [`POST ${url}`, { owner: "a", ttl: "1h" }], 412)),
  renewLock: keyed(onLock((url) => [`PUT ${url}`, { owner: "a", ttl: "1h" }], 412)),
  releaseLock: keyed(onLock((url) => [`DELETE ${url}?owner=a`])),
  enqueueKey: keyed((other, name) => ({
    request: [`PUT /v1/queues/${name}/`, "job"],
    later: ({ key }) => other(`DELETE /v1/kv/${key}`),
    state: keysOf(other, name),
  })),
  takeKey: keyed(async (other, name) => {
    await other(`PUT /v1/kv/${name}/1`, "job");
    return {
      request: [`POST /v1/queues/${name}/?ttl=1h&owner=a`],
      later: () => other(`PUT /v1/kv/${name}/2`, "job"),
      state: shown(other, `/v1/queues/${name}/?jobs=true`),
    };
  }),
  finishKey: keyed(onJob((url) => [`DELETE ${url}`])),
  failJob: keyed(onJob((url) => [`PATCH ${url}`, { error: "bad" }])),
  requeueJobs: keyed(
    onRequeue(() => ({})),
    onRequeue((name) => ({ key: `${name}/failed/2` })),
    onRequeue((name) => ({ key: `${name}/failed/4` })),
  ),
};

const stateOf = (serial: number, bytes = 0) =>
  JSON.stringify({ version: 4, serial, more: "x".repeat(bytes) });

/** The scene of a request for a state, which another client then stores and locks. */
function onState(
  request: (url: string) => Sent,
  isLocked = false,
  status?: number,
): Scenes[number] {
  return async (other, name) => {
    const url = `/v1/terraform/${name}`;
    await other(`POST ${url}`, stateOf(1));
    if (isLocked) {
      await other(`LOCK ${url}`, '{"ID":"first"}');
    }
    const later = async () => {
      await other(`UNLOCK ${url}`);
      await other(`POST ${url}`, stateOf(7));
      await (isLocked && other(`LOCK ${url}`, '{"ID":"later"}'));
    };
    const state = keysOf(other, `terraform/{${name}}`);
    return { request: request(url), later, state, ...(status && { status }) };
  };
}

const terraform: Record<string, Entry> = {
  putTerraformState: keyed(
    onState((url) => [`POST ${url}`, stateOf(2)]),
    onState((url) => [`POST ${url}?ID=first`, stateOf(2, 1_100_000)], true),
    onState((url) => [`POST ${url}/lock`, '{"ID":"first"}'], false, 412),
  ),
  putTerraformStateByPut: keyed(onState((url) => [`PUT ${url}`, stateOf(1)])),
  putTerraformStateByPatch: keyed(onState((url) => [`PATCH ${url}?ID=first`, stateOf(2)], true)),
  deleteTerraformState: keyed(
    onState((url) => [`DELETE ${url}`]),
    onState((url) => [`DELETE ${url}/lock`], true),
  ),
  lockTerraformState: keyed(onState((url) => [`LOCK ${url}`, '{"ID":"first"}'], false, 412)),
  unlockTerraformState: keyed(onState((url) => [`UNLOCK ${url}`], true)),
  restoreTerraformVersion: keyed(
    onState((url) => [`POST ${url.replace("terraform", "terraform-versions")}?version=1`]),
  ),
};

/** The scene of a request for a user that exists, and of a later one. */
function onUser(
  request: (url: string, made: { token: string; login: string }) => Sent,
  later: (url: string, first: Answer["json"]) => Sent,
  status?: number,
): Scenes[number] {
  return async (other, name) => {
    const url = `/v1/users/${name}`;
    await other(`PUT ${url}`, { roles: [] });
    const token = (await other(`POST ${url}/tokens`, {})).id;
    const login = (await other(`POST ${url}/logins`, loginOf(`${url} 0`))).id;
    return {
      request: request(url, { token, login }),
      later: (first) => other(...later(url, first)),
      state: shown(other, url),
      ...(status && { status }),
    };
  };
}

/** The scene of a request for a role or a namespace, which another client then puts. */
function onNamed(kind: string, request: (url: string) => Sent, body: object): Scenes[number] {
  return async (other, name) => {
    const url = `/v1/${kind}/${name}`;
    const later = () => other(`PUT ${url}`, body);
    await later();
    const state = async () => {
      const { grants, quota_bytes: quota, shard } = (await other.read(url)).json;
      return [grants, quota, shard];
    };
    return { request: request(url), later, state };
  };
}

const loginOf = (value: string) => ({ issuer: "corp", claims: [{ name: "sub", value }] });
const setLimit = (url: string): Sent => [`PUT ${url}/limit`, { operations: 7 }];
const role = { grants: [{ prefix: "a/", permissions: ["read"] }] };
const quota = { quota_bytes: 7_000_000 };

const named: Record<string, Entry> = {
  putUser: keyed(
    onUser(
      (url) => [`PUT ${url}`, { roles: [] }],
      (url) => [`DELETE ${url}`],
    ),
  ),
  deleteUser: keyed(
    onUser(
      (url) => [`DELETE ${url}`],
      (url) => [`PUT ${url}`, { roles: [] }],
    ),
  ),
  createToken: keyed(
    onUser(
      (url) => [`POST ${url}/tokens`, {}],
      (url, { id }) => [`DELETE ${url}/tokens/${id}`],
      410,
    ),
  ),
  deleteToken: keyed(onUser((url, { token }) => [`DELETE ${url}/tokens/${token}`], setLimit)),
  addLogin: keyed(
    onUser(
      (url) => [`POST ${url}/logins`, loginOf(url)],
      (url, { id }) => [`DELETE ${url}/logins/${id}`],
    ),
  ),
  deleteLogin: keyed(onUser((url, { login }) => [`DELETE ${url}/logins/${login}`], setLimit)),
  putLimit: keyed(onUser((url) => [`PUT ${url}/limit`, { operations: 1 }], setLimit)),
  deleteLimit: keyed(onUser((url) => [`DELETE ${url}/limit`], setLimit)),
  putRole: keyed(onNamed("roles", (url) => [`PUT ${url}`, { grants: [] }], role)),
  deleteRole: keyed(onNamed("roles", (url) => [`DELETE ${url}`], role)),
  putNamespace: keyed(onNamed("namespaces", (url) => [`PUT ${url}`, { quota_bytes: 9e6 }], quota)),
  deleteNamespace: keyed(onNamed("namespaces", (url) => [`DELETE ${url}`], quota)),
};

/** The scene of a request for n3 or its machine, which another client then takes back. */
function onNode(kind: "nodes" | "machines", method: string, action: string): Scenes[number] {
  return async (other) => {
    const nodes = async () => (await other("GET /v1/cluster")).nodes;
    const url = `/v1/${kind}/${kind === "nodes" ? "n3" : (await nodes())[2].machine}`;
    const later = () => other(`POST ${url}/${action === "/undrain" ? "drain" : "undrain"}`);
    const state = async () => (await nodes()).map(({ state }) => state);
    const end = () => other(`POST ${url}/undrain`).then(() => jobsEnd(other));
    return { request: [`${method} ${url}${action}`], later, state, end };
  };
}

/** Waits until no job runs. Resolves to all jobs that have changed shards. */
export async function jobsEnd(other: Other): Promise<unknown> {
  const jobs = async () => (await other("GET /v1/jobs")).jobs;
  await until("the jobs end", async () =>
    (await jobs()).every(({ state }) => state === "done" || state === "cancelled"),
  );
  return (await jobs()).filter(({ kind }) => /shard|resize/.test(kind)).map((it) => it.job_id);
}

const reshaping = (request: Sent) => (other: Other) => {
  return { request, later: () => jobsEnd(other), state: () => jobsEnd(other) };
};
const reportOf = (target: string): Sent => [
  "PUT /v1/backups/manual",
  { target, taken_at: new Date().toISOString(), size_bytes: 0, key_count: 0 },
];
const keepsLaterPut = (request: Sent): Scenes[number] => onKey(() => request);

const cluster: Record<string, Entry> = {
  drainNode: whole(onNode("nodes", "POST", "/drain")),
  removeNode: whole(onNode("nodes", "DELETE", "")),
  undrainNode: whole(onNode("nodes", "POST", "/undrain")),
  drainMachine: whole(onNode("machines", "POST", "/drain")),
  removeMachine: whole(onNode("machines", "DELETE", "")),
  undrainMachine: whole(onNode("machines", "POST", "/undrain")),
  cancelJob: {
    ...whole(async (other) => ({
      request: [`DELETE /v1/jobs/${(await other("POST /v1/nodes/n3/drain")).job_id}`],
      later: () => other("POST /v1/nodes/n3/drain"),
      state: async () => (await other("GET /v1/cluster")).nodes[2].state,
      end: () => other("POST /v1/nodes/n3/undrain").then(() => jobsEnd(other)),
    })),
    safety: "nature",
  },
  transferShard: whole((other) => ({
    request: ["POST /v1/shards/1/transfer?to=n2"],
    later: () => other("POST /v1/shards/1/transfer?to=n1"),
    state: async () => (await other("GET /v1/cluster")).epoch,
  })),
  setLeaderZones: whole(async (other) => {
    const zones = [(await other("GET /v1/cluster")).nodes[0].zone];
    const later = () => other("PUT /v1/leader-zones", { leader_zones: [] });
    const state = async () => (await other("GET /v1/cluster")).leader_zones;
    return { request: ["PUT /v1/leader-zones", { leader_zones: zones }], later, state, end: later };
  }),
  addShards: whole(reshaping(["POST /v1/shards", { add: 1 }])),
  removeShard: whole(reshaping(["DELETE /v1/shards/2"])),
  setReplicationFactor: whole(reshaping(["PUT /v1/replication-factor", { replication_factor: 3 }])),
  reportBackup: whole((other) => ({
    request: reportOf("/first"),
    later: () => other(...reportOf("/later")),
    state: async () => (await other("GET /v1/backups")).last_backup?.target,
  })),
  takeBackup: { ...whole(keepsLaterPut(["POST /v1/backups"])), safety: "nature" },
  startCompaction: { ...whole(keepsLaterPut(["POST /v1/compaction"])), safety: "nature" },
  applyRecovery: {
    safety: "nature",
    place: "lost",
    scenes: [
      async (other, name) => {
        // The plan changes until the last leader has stepped down.
        await until("no shard has a leader", async () =>
          (await other.read("/v1/cluster", true)).json.shards.every(({ leader }) => !leader),
        );
        const plan = (await other("GET /v1/recovery/plan")).plan_id;
        const later = () => other(`PUT /v1/kv/${name}`, "later");
        const request: Sent = [`POST /v1/recovery/plans/${plan}/apply?timeout=60s`];
        return { request, later, state: keysOf(other, name) };
      },
    ],
  },
};

const bodyOf = (...records: readonly BackupRecord[]) => Buffer.concat(records.map(blockOf));

export function outlineOf(backupId: string, keyCount = 0): Buffer {
  const source = { clusterId: "c", takenAtMs: 0, featureLevel: 7, revision: Revision(9) };
  return bodyOf(
    { type: "begin", backupId, ...source, shards: [] },
    { type: "end", roles: 0, users: 0, groups: 0, keys: keyCount, answers: 0 },
  );
}

export function recordOf(name: string): Buffer {
  const revisions = { version: 1, createRevision: Revision(1), modRevision: Revision(1) };
  const content = { key: Buffer.from(name), value: Buffer.from("old"), contentType: "" };
  const time = { ttlMs: null, remainingMs: null, group: null };
  return bodyOf({ type: "key", ...content, ...time, ...revisions });
}

const abandonOf = (other: Other) => () =>
  until(
    "the restore is abandoned",
    async () => (await other("POST /v1/restores/abandon")).complete,
  );

/** The scene of a request of a restore. The restore then ends, and a client changes its key. */
function inRestore(at: 1 | 2): Scenes[number] {
  return async (other, name) => {
    const steps: readonly Sent[] = [
      [`POST /v1/restores?run=${name}`, outlineOf(name, 1)],
      [`POST /v1/restores/records?run=${name}`, recordOf(name)],
      [`POST /v1/restores/finish?run=${name}`, outlineOf(name, 1)],
      [`PUT /v1/kv/${name}`, "later"],
    ];
    const run = async (some: readonly Sent[]) => {
      for (const step of some) {
        await other(...step);
      }
    };
    await run(steps.slice(0, at));
    const later = () => run(steps.slice(at + 1));
    const end = () => other(`DELETE /v1/kv/${name}`);
    return { request: steps[at] as Sent, later, state: keysOf(other, name), end };
  };
}

/** The scene of a request of a follower, which then makes a further step. */
function inStandby(request: (step: (to: number) => Sent, name: string) => Sent): Scenes[number] {
  return async (other, name) => {
    const outline = outlineOf(standbyBackupId);
    const place = "target=t&chain=c&applied=0";
    let run = 0;
    const step = (to: number): Sent => {
      const runs = `run=${name}${to}&previous_run=${name}${run}`;
      run = to;
      return [`POST /v1/restores/standby?${runs}&${place}&applying=${to}`, outline];
    };
    await other(`POST /v1/restores?run=${name}0&after_promotion=true`, outline);
    await other(
      `POST /v1/restores/standby?run=${name}0&previous_run=${name}0&${place}&applying=0`,
      outline,
    );
    const state = async () => (await other("GET /v1/restores/standby")).standby.run;
    const later = () => other(...step(2));
    return { request: request(step, name), later, state, end: abandonOf(other) };
  };
}

const restores: Record<string, Entry> = {
  beginRestore: restoring("key", (other, name) => {
    const later = () => other(`POST /v1/restores/finish?run=${name}`, outlineOf(name));
    const request: Sent = [`POST /v1/restores?run=${name}`, outlineOf(name)];
    return { request, later, state: shown(other, "/v1/kv?prefix=a"), end: later };
  }),
  abandonRestore: restoring("key", async (other, name) => {
    const later = () => other(`POST /v1/restores?run=${name}`, outlineOf(name));
    await later();
    const state = shown(other, "/v1/kv?prefix=a");
    return { request: ["POST /v1/restores/abandon"], later, state };
  }),
  followRestore: restoring(
    "nature",
    inStandby((step) => step(1)),
  ),
  listStandby: restoring(
    "nature",
    inStandby((_step, name) => [`POST /v1/restores/contents?run=${name}0`]),
  ),
  restoreRecords: restoring("nature", inRestore(1)),
  finishRestore: restoring("nature", inRestore(2)),
  restorePrefix: keyed(
    onKey((name) => [
      `POST /v1/restores/prefix?backup_id=b&prefix=${name}&on_conflict=overwrite`,
      recordOf(name),
    ]),
  ),
  loadNamespace: whole((other, name) => {
    const head = { type: "namespace", name, quotaBytes: 0, historyMs: 0, revision: 5 } as const;
    const later = () => other(`DELETE /v1/namespaces/${name}`);
    const state = async () => (await other.read(`/v1/namespaces/${name}`)).status;
    const request: Sent = ["POST /v1/restores/namespace?step=begin", bodyOf({ ...head, keys: 0 })];
    return { request, later, state, end: later };
  }),
  stepSwitchover: restoring("key", (other) => {
    const request: Sent = ["POST /v1/restores/switchover?action=force_open"];
    const state = shown(other, "/v1/restores/switchover");
    return { request, later: () => other(...request), state };
  }),
};

const table: Readonly<Record<string, Entry>> = {
  ...keys,
  ...coordination,
  ...terraform,
  ...named,
  ...cluster,
  ...restores,
};

/** An operation that writes, with its entry. */
export interface WritingOperation extends Entry {
  readonly id: string;
  /** Whether the document lists the header `Idempotency-Key`. */
  readonly namesHeader: boolean;
  readonly isForAdministrators?: boolean;
}

/** Returns the operations of a document that write. Throws for one without an entry. */
export function writingOperations(document: Document): readonly WritingOperation[] {
  const described = operationsOf(document)
    .filter(({ method }) => method !== "get" && method !== "head")
    // A stream of watches stores nothing. watch-shared.test.ts repeats its changes.
    .filter(({ path }) => path !== "/v1/watch")
    .map(({ operation: { operationId: id, parameters, description = "" } }) => ({
      id,
      namesHeader: parameters.some(({ name }) => name === "Idempotency-Key"),
      isForAdministrators: description.includes("`admin`"),
    }));
  // OpenAPI has no place for the methods LOCK and UNLOCK.
  const locks = ["lock", "unlock"].map((it) => ({ id: `${it}TerraformState`, namesHeader: true }));
  const all = [...described, ...locks];
  const unused = Object.keys(table).filter((id) => !all.some((each) => each.id === id));
  const unknown = all.map(({ id }) => id).filter((id) => !(id.replace(/64$/, "") in table));
  assert.deepEqual({ unknown, unused }, { unknown: [], unused: [] }, "see repeat-table.ts");
  return all.map((each) => ({ ...each, ...(table[each.id.replace(/64$/, "")] as Entry) }));
}
