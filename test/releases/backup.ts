import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Checkout } from "./checkout.ts";
import { etcdPair, untilArchived, type Write, writerTo } from "./contents.ts";
import { pack, type RecordedDirectory } from "./directory.ts";

/** The target of a continuous backup, and what the cluster that wrote it had at two moments. */
export interface RecordedBackup {
  readonly files: RecordedDirectory["files"];
  /** The key that encrypts the files. */
  readonly key: string;
  /** `at` is the value of `restore --at`. */
  readonly moments: readonly { readonly at: string; readonly state: unknown }[];
}

/** Lets a release write a base and segments. `folder` is an empty directory. */
export async function recordBackup(
  checkout: Checkout,
  folder: string,
  hasLevel6 = false,
  levelFlags: readonly string[] = [],
): Promise<RecordedBackup> {
  const [data, target, keyFile] = [join(folder, "data"), join(folder, "to"), join(folder, "key")];
  const key = "0123456789abcdef".repeat(4);
  await writeFile(keyFile, key);
  const addSettings = async (write: Write, name: string): Promise<void> => {
    if (hasLevel6) {
      await write(`PUT /v1/kv/jobs/${name}?delay=365d`, "delayed");
      await write(`PUT /v1/users/${name}`, { roles: [] });
      await write(`PUT /v1/users/${name}/limit`, { operations: 5 });
    }
  };
  await checkout.run(
    data,
    async (url) => {
      await beforeBase(writerTo(url, {}));
      await addSettings(writerTo(url, {}), "base");
    },
    levelFlags,
  );
  const flags = [`--backup-target=${target}`, `--backup-key-file=${keyFile}`, ...levelFlags];
  flags.push("--backup-continuous", "--backup-segment-interval=1s");
  const change = async (url: string): Promise<RecordedBackup["moments"]> => {
    const write = writerTo(url, {});
    await untilArchived(write);
    await firstChanges(write);
    await addSettings(write, "segment");
    // Users and roles are those of the last segment before a moment.
    await untilArchived(write);
    const earlier = { at: await untilArchived(write), state: await stateOf(url) };
    await laterChanges(write);
    await untilArchived(write);
    return [earlier, { at: "latest", state: await stateOf(url) }];
  };
  const moments = await checkout.run(data, change, flags);
  return { files: await pack(target), key, moments };
}

export async function beforeBase(write: Write): Promise<void> {
  await write("PUT /v1/namespaces/shop", { quota_bytes: 2 ** 24, history_seconds: 0 });
  for (const name of ["kept", "replaced", "deleted early", "deleted late"]) {
    await write(`PUT /v1/kv/${name.replace(" ", "-")}`, `${name}, from the base`);
    await write("POST /v3/kv/put", etcdPair(name, "from the base"));
  }
  await write("PUT /v1/kv/large", "base ".repeat(220_000));
  await write("PUT /v1/ttl-groups/{g}group?ttl=1d");
  await write("PUT /v1/kv/{g}member?ttl=group:{g}group", "ends with its group");
  await write("PUT /v1/roles/reader", { grants: [{ prefix: "k", permissions: ["read"] }] });
}

export async function firstChanges(write: Write): Promise<void> {
  await write("PUT /v1/kv/replaced", { from: "a segment" });
  await write("DELETE /v1/kv/deleted-early");
  await write("PUT /v1/kv/expiring?ttl=30d", "for a month");
  const binary = { op: "put", key64: "ay__AA", value: "AP/+", encoding: "base64" };
  const counts = ["a", "b", "c", "d"].map((name) => ({ op: "increment", key: `count/${name}` }));
  await write("POST /v1/txn", { success: [binary, ...counts] });
  await write("POST /v3/lease/grant", { ID: "7", TTL: "86400" });
  await write("POST /v3/kv/put", { ...etcdPair("replaced", "from a segment"), lease: "7" });
  await write("POST /v3/kv/deleterange", { key: btoa("deleted early") });
  await write("PUT /v1/users/app", { roles: ["reader"] });
}

export async function laterChanges(write: Write): Promise<void> {
  await write("POST /v1/kv/count/a?op=increment");
  await write("DELETE /v1/kv/deleted-late");
  await write("PUT /v1/kv/deleted-early", "written again");
  await write("PUT /v1/kv/large", "segment ".repeat(140_000));
  await write("DELETE /v1/ttl-groups/{g}group");
  await write("POST /v3/kv/put", etcdPair("new", "from the last segment"));
  await write("POST /v3/kv/deleterange", { key: btoa("deleted late") });
  await write("DELETE /v1/users/app");
}

/** Returns everything that a restore keeps. It gives native keys new revisions. */
export async function stateOf(url: string, hasJobStates = true, headers = {}): Promise<unknown> {
  const read = writerTo(url, headers);
  const list = async (name: string, ...request: Parameters<Write>) => {
    const items: unknown = (await read(...request))[name];
    assert.ok(Array.isArray(items), `${request[0]} has ${name}`);
    return items as Readonly<Record<string, unknown>>[];
  };
  const only = (items: readonly object[], names: string) =>
    items.map((item) =>
      Object.fromEntries(Object.entries(item).filter(([name]) => names.split(" ").includes(name))),
    );
  const keys = (await list("items", "GET /v1/kv")).map(({ expires_in_ms: ms, ...rest }) =>
    typeof ms === "number" ? { ...rest, hours: Math.round(ms / 3_600_000) } : rest,
  );
  const pairs = await list("kvs", "POST /v3/kv/range", { key: "AA==", range_end: "AA==" });
  const namespaces = await list("namespaces", "GET /v1/namespaces");
  const users = await list("users", "GET /v1/users");
  const queue = hasJobStates ? await list("items", "GET /v1/queues/jobs/?jobs=true") : [];
  const jobs = only(queue, "key state");
  const limited = only(
    users.filter(({ limit }) => limit),
    "name limit",
  );
  return {
    // Recordings from before level 6 have neither.
    ...(jobs.length + limited.length > 0 && { jobs, limited }),
    keys: only(keys, "key key64 value encoding content_type version ttl_group hours"),
    large: hash("sha256", await (await fetch(`${url}/v1/kv/large`, { headers })).bytes()),
    namespaces: only(namespaces, "name state quota_bytes history_seconds key_count lease_count"),
    pairs: only(pairs, "key value create_revision mod_revision version lease"),
    roles: only(await list("roles", "GET /v1/roles"), "name grants"),
    users: only(users, "name roles"),
  };
}
