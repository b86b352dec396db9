import { unreachable } from "../../cluster/assert.ts";
import { type NamespaceHistory, noValue } from "./history.ts";
import { type NamespaceTables, runRequest } from "./key-requests.ts";
import { type NamespaceCommand, type NamespaceOutcome, rejection } from "./messages.ts";
import { bytesOfVersion, mayWrite, namespaceLimits, type NamespaceRefusal } from "./requests.ts";
import { after } from "./rows.ts";
import { beginSweep, sweep } from "./sweep.ts";

type CommandOf<Type> = Extract<NamespaceCommand, { type: Type }>;

/** Number of changes that one `sweep` looks at. */
const sweptChangesMax = 500;
/** Number of keys that one `load_clear` removes. */
const clearedKeysMax = 250;

/** The commands that need not wait for a long deletion. */
const passesDeletion: ReadonlySet<NamespaceCommand["type"]> = new Set(["grant", "renew", "skip"]);

/** Applies a command to the tables of a namespace. */
export function applyCommand(tables: NamespaceTables, command: NamespaceCommand): NamespaceOutcome {
  const { history, leases, deletion, gate } = tables;
  if (command.type === "write_gate") {
    gate.set(command);
    return { type: "done", revision: history.counters.revision, ttlSeconds: 0 };
  }
  if (gate.isClosed && isRefusedAtGate(command)) {
    return rejection("writes_closed");
  }
  const isOfLoad = command.type.startsWith("load") || command.type === "import_end";
  if (history.counters.isLoading && !isOfLoad) {
    return rejection("loading");
  }
  if (deletion.remainder !== null && !passesDeletion.has(command.type)) {
    return rejection("busy");
  }
  if (command.type === "run") {
    return runRequest(tables, command.request, command.quotaBytes);
  }
  const refusal = apply(tables, command);
  const ttlSeconds = "id" in command ? (leases.get(command.id)?.ttlSeconds ?? 0) : 0;
  const { revision } = history.counters;
  return refusal === null ? { type: "done", revision, ttlSeconds } : rejection(refusal);
}

/**
 * Returns whether a namespace that a switchover has closed refuses a command. It also refuses a
 * renewal, because the cluster that takes over would let the lease end all the same.
 */
export function isRefusedAtGate(command: NamespaceCommand): boolean {
  return command.type === "run"
    ? mayWrite(command.request)
    : command.type !== "sweep" && command.type !== "write_gate";
}

function apply(
  tables: NamespaceTables,
  command: Exclude<NamespaceCommand, { type: "run" | "write_gate" }>,
): NamespaceRefusal | null {
  const { history, leases } = tables;
  const { counters } = history;
  switch (command.type) {
    case "compact":
      if (command.revision <= counters.compacted || command.revision > counters.revision) {
        return command.revision > counters.revision ? "future_revision" : "compacted";
      }
      counters.compacted = command.revision;
      return null;
    case "sweep":
      beginSweep(counters, command.upTo);
      sweep(history, sweptChangesMax);
      return null;
    case "skip":
      // Only a namespace at revision 1 can be loaded.
      if (counters.revision > 1 && command.revision > counters.revision + 1) {
        history.skip(command.revision);
      }
      return null;
    case "grant":
      return grant(tables, command);
    case "renew": {
      const lease = leases.get(command.id);
      if (lease !== null) {
        leases.keep(command.id, lease.ttlSeconds);
      }
      return null;
    }
    case "revoke":
    case "expire": {
      const lease = leases.get(command.id);
      if (lease === null || (command.type === "expire" && lease.index !== command.index)) {
        return "lease_not_found";
      }
      deleteKeysOf(tables, command.id);
      leases.end(command.id);
      return null;
    }
    case "load_begin":
      counters.isLoading ||= counters.revision === 1 && counters.leases === 0;
      return counters.isLoading ? null : "loading";
    case "load":
      return counters.isLoading ? load(tables, command) : "loading";
    case "load_drop":
      return counters.isLoading ? drop(tables, command) : "loading";
    case "load_clear":
      return counters.isLoading ? clear(tables, command) : "loading";
    case "load_end":
    case "import_end":
      return endLoad(tables, command);
    case "load_fenced":
      return fenced(tables, command);
    default:
      return unreachable(command);
  }
}

/** Deletes the keys of a lease in one revision. */
function deleteKeysOf({ history, deletion, features }: NamespaceTables, lease: bigint): void {
  const keys = history.countOfLease(lease);
  if (keys > namespaceLimits.stepKeys && !features.predates("long_deletions")) {
    history.counters.revision += 1;
    deletion.begin({ changes: keys, lease, parts: [{ start: noValue, end: null, sub: 0, keys }] });
  } else {
    history.listOfLease(lease, noValue, keys).forEach((key) => history.write(key, null, 0n));
    history.commit();
  }
}

function grant(
  { history, leases }: NamespaceTables,
  command: CommandOf<"grant">,
): NamespaceRefusal | null {
  const { counters } = history;
  if (leases.get(command.id) !== null) {
    return "lease_exists";
  }
  if (counters.usedBytes >= command.quotaBytes || counters.leases >= namespaceLimits.leases) {
    return counters.usedBytes >= command.quotaBytes ? "no_space" : "too_many_leases";
  }
  leases.keep(command.id, command.ttlSeconds);
  return null;
}

function load(
  { history, leases, features }: NamespaceTables,
  command: CommandOf<"load">,
): NamespaceRefusal | null {
  const added = new Set(command.leases.map(({ id }) => id).filter((id) => !leases.get(id)));
  if (history.counters.leases + added.size > namespaceLimits.leases) {
    return "too_many_leases";
  }
  for (const { key, lease } of command.kvs) {
    if (key.length > namespaceLimits.keyBytes) {
      return "key_too_long";
    }
    if (lease !== 0n && !added.has(lease) && leases.get(lease) === null) {
      return "lease_not_found";
    }
  }
  const keysMax = features.predates("long_deletions") ? namespaceLimits.touchedKeys : Infinity;
  const excess = excessOf(history, command, keysMax);
  if (excess !== null) {
    return excess;
  }
  const { ttlSecondsMin: min, ttlSecondsMax: max } = namespaceLimits;
  for (const { id, ttlSeconds } of command.leases) {
    leases.keep(id, Math.max(min, Math.min(max, ttlSeconds)));
  }
  command.kvs.forEach((kv) => history.load(kv));
  return null;
}

function drop({ history, leases }: NamespaceTables, { keys }: CommandOf<"load_drop">): null {
  for (const lease of new Set(keys.map((key) => history.unload(key)))) {
    if (lease !== 0n && history.countOfLease(lease) === 0) {
      leases.end(lease);
    }
  }
  return null;
}

function fenced(
  tables: NamespaceTables,
  { attempt, step }: CommandOf<"load_fenced">,
): NamespaceRefusal | null {
  const { history } = tables;
  // The repetition of an end finds the namespace open.
  const mayRun =
    history.counters.isLoading || step?.type === "load_end" || step?.type === "import_end";
  return mayRun && history.admits(attempt) ? step && apply(tables, step) : "loading";
}

function clear(tables: NamespaceTables, command: CommandOf<"load_clear">): null {
  const { history, leases } = tables;
  const all = { start: noValue, end: null };
  drop(tables, { type: "load_drop", keys: history.list(all, clearedKeysMax) });
  if (history.count(all) === 0) {
    command.leases.forEach((id) => leases.get(id) !== null && leases.end(id));
  }
  return null;
}

/** Returns the limit that the new keys of a load exceed. A repeated load has no new keys. */
function excessOf(
  history: NamespaceHistory,
  { kvs, quotaBytes }: CommandOf<"load">,
  keysOfLeaseMax: number,
): NamespaceRefusal | null {
  const keysOfLease = new Map<bigint, number>();
  let addedBytes = 0;
  for (const kv of kvs.filter(({ key }) => history.head(key) === null)) {
    addedBytes += bytesOfVersion(kv);
    if (kv.lease !== 0n) {
      keysOfLease.set(kv.lease, (keysOfLease.get(kv.lease) ?? history.countOfLease(kv.lease)) + 1);
    }
  }
  if ([...keysOfLease.values()].some((count) => count > keysOfLeaseMax)) {
    return "too_many_keys";
  }
  const isFull = history.counters.usedBytes + addedBytes > (quotaBytes ?? Infinity);
  return addedBytes > 0 && isFull ? "no_space" : null;
}

function endLoad(
  tables: NamespaceTables,
  command: CommandOf<"load_end" | "import_end">,
): NamespaceRefusal | null {
  const { counters } = tables.history;
  if (!counters.isLoading) {
    return counters.compacted >= command.revision ? null : "loading";
  }
  // A recovery may have taken the load back since the sender has counted the keys.
  const expected = command.type === "load_end" ? command.keys : undefined;
  if (expected !== undefined && expected !== tables.history.count({ start: noValue, end: null })) {
    return "loading";
  }
  // Watches and sweeps may begin at this revision, so none of the loaded rows may have it.
  const revision = Math.max(command.revision, counters.revision + 1);
  const opened = { compacted: revision, swept: revision, sweep: after(revision), isLoading: false };
  Object.assign(counters, { revision, ...opened });
  if (command.type === "import_end" && revision === command.revision) {
    // No key has the last revision of the source, so that revision has deleted some.
    tables.history.noteGap(revision, revision + 1);
    // Clients watch from the revision of a read, so an empty revision follows the gap.
    counters.revision += 1;
  }
  tables.leases.restart();
  return null;
}
