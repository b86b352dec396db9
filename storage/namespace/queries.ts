import { unreachable } from "../../cluster/assert.ts";
import { type NamespaceHistory, isOneKey, noValue } from "./history.ts";
import { type NamespaceTables, runRequest } from "./key-requests.ts";
import { isDeleted, overlap } from "./long-deletion.ts";
import { type NamespaceAnswer, type NamespaceQuery, rejection } from "./messages.ts";
import {
  bytesOfVersion,
  type NamespaceRange,
  type KeyValue,
  type NamespaceEvent,
  type NamespaceStatus,
  type HistoryPosition,
  mayWrite,
} from "./requests.ts";
import { after, type HistoryChange, isBefore, keyValueOf } from "./rows.ts";
import { hasSweep } from "./sweep.ts";

type QueryOf<Type> = Extract<NamespaceQuery, { type: Type }>;

/** A query ends after so many keys or changes, or when it has read so many bytes. */
const rowsMax = 512;
const bytesMax = 1024 * 1024;
/** Revisions by which a watch may trail a compaction. A recovery jumps further, and so ends it. */
const trailingMax = 100_000;

/** Returns the counters of a namespace. */
export function statusOf({ history, deletion }: NamespaceTables): NamespaceStatus {
  const { counters } = history;
  const { revision, compacted, usedBytes, leases, isLoading } = counters;
  const keys = history.count({ start: noValue, end: null }) - deletion.keysLeft;
  const isSweeping = hasSweep(counters) || counters.swept < compacted;
  return { revision, compacted, usedBytes, keys, leases, isSweeping, isLoading };
}

/** Answers a query from the current state. */
export function answerQuery(tables: NamespaceTables, query: NamespaceQuery): NamespaceAnswer {
  const { history, leases } = tables;
  const isOfLoad = query.type === "loaded" || (query.type === "leases" && query.isOfLoad === true);
  if (history.counters.isLoading && query.type !== "status" && query.type !== "gate" && !isOfLoad) {
    return rejection("loading");
  }
  if (mustWait(tables, query)) {
    return rejection("busy");
  }
  switch (query.type) {
    case "status":
      return { type: "status", ...statusOf(tables) };
    case "gate":
      return { type: "gate", revision: history.counters.revision, ...tables.gate.state };
    case "verdict":
      if (mayWrite(query.request)) {
        throw new Error("a query must not write");
      }
      return runRequest(tables, query.request, Infinity);
    case "page":
      return page(history, query);
    case "loaded": {
      const all = { end: null, at: null, revision: 0, limit: rowsMax, keysOnly: false };
      const found = page(history, { ...query, ...all, type: "page" });
      return found.type === "page" ? { type: "loaded", kvs: found.kvs, next: found.next } : found;
    }
    case "growth":
      return growth(history, query);
    case "events":
      return events(tables, query);
    case "lease":
      return lease(tables, query);
    case "renew": {
      if (tables.gate.isClosed) {
        return rejection("writes_closed");
      }
      const ttlSeconds = query.ids.map((id) => leases.renew(id));
      return { type: "renew", revision: history.counters.revision, ttlSeconds };
    }
    case "leases":
      return { type: "leases", revision: history.counters.revision, ids: leases.ids };
    default:
      return unreachable(query);
  }
}

/** Returns whether a query needs rows that a long deletion has not written yet. */
function mustWait({ deletion: { remainder } }: NamespaceTables, query: NamespaceQuery): boolean {
  if (remainder === null) {
    return false;
  }
  return query.type === "page"
    ? remainder.parts.some((part) => overlap(part, query))
    : query.type === "verdict" || (query.type === "growth" && query.last >= remainder.revision);
}

function page(history: NamespaceHistory, query: QueryOf<"page">): NamespaceAnswer {
  const { revision, compacted, swept } = history.counters;
  const at = query.at ?? after(query.revision > 0 ? query.revision : revision);
  if (at.revision > revision + 1) {
    return rejection("future_revision");
  }
  // A read that has begun may continue until a sweep can remove its rows.
  const isSkipped = query.at === null && history.skipOver(query.revision) !== undefined;
  if (isSkipped || at.revision <= (query.at === null ? compacted : swept)) {
    return rejection("compacted");
  }
  const limit = Math.min(rowsMax, query.limit);
  // `version` finds out by itself whether one key exists.
  const withDeleted = isBefore(at, after(revision)) || isOneKey(query.start, query.end);
  const keys = history.list(query, limit + 1, withDeleted);
  const kvs: KeyValue[] = [];
  let read = 0;
  for (let bytes = 0; read < Math.min(limit, keys.length) && bytes < bytesMax; read++) {
    const version = history.version(keys[read] ?? noValue, at, !query.keysOnly);
    if (version !== null) {
      kvs.push(version);
      bytes += bytesOfVersion(version);
    }
  }
  const next = keys[read] ?? null;
  const count = next === null && at.revision > revision ? kvs.length : history.count(query);
  return { type: "page", revision, at, kvs, next, count };
}

function growth(history: NamespaceHistory, query: QueryOf<"growth">): NamespaceAnswer {
  if (query.from.revision <= history.counters.swept) {
    return rejection("compacted");
  }
  let created = 0;
  let deleted = 0;
  const next = walk(history, query, query.last, ({ version }) => {
    created += Number(version === 1);
    deleted += Number(version === 0);
    return 0;
  });
  return { type: "growth", created, deleted, next };
}

function events({ history, deletion }: NamespaceTables, query: QueryOf<"events">): NamespaceAnswer {
  const { swept } = history.counters;
  const revision = deletion.completeRevision;
  const kept = Math.max(swept, history.trailing(trailingMax));
  // An import brings the keys of its last revision, but not the deletions.
  const oldest = (query.from.revision <= kept ? history.endOfGap(kept) : null) ?? kept;
  const compacted = Math.max(history.counters.compacted, oldest > kept ? oldest : -1);
  const found: NamespaceEvent[] = [];
  const last = query.from.revision < oldest ? 0 : revision;
  const next = walk(history, query, last, (change, at) => {
    const isKept = query.wantPrevious && change.version !== 1 && at.revision > kept;
    const before = isKept && change.previous !== null ? history.change(change.previous) : null;
    const previous = before && keyValueOf(before, change.previous?.revision ?? 0);
    found.push({ current: keyValueOf(change, at.revision), previous });
    return previous === null ? 0 : bytesOfVersion(previous);
  });
  const skips = history.skipsBetween(query.from.revision, next.revision);
  const page = { type: "events", revision, compacted, oldest, events: found, next } as const;
  return skips.length === 0 ? page : { ...page, skips };
}

/**
 * Visits the first changes of a range, up to the revision `last`. `visit` returns the bytes that it
 * has read besides. Returns the position at which to continue.
 */
function walk(
  history: NamespaceHistory,
  { start, end, from }: NamespaceRange & { readonly from: HistoryPosition },
  last: number,
  visit: (change: HistoryChange, at: HistoryPosition) => number,
): HistoryPosition {
  let at = from;
  let rows = 0;
  let bytes = 0;
  while (at.revision <= last && rows < rowsMax && bytes < bytesMax) {
    const change = history.change(at);
    if (change !== null) {
      const isBelowEnd = end === null || Buffer.compare(change.key, end) < 0;
      const isInside = isBelowEnd && Buffer.compare(change.key, start) >= 0;
      bytes += bytesOfVersion(change) + (isInside ? visit(change, at) : 0);
    }
    at = history.next(at, change);
    rows += 1;
  }
  return at;
}

function lease(tables: NamespaceTables, query: QueryOf<"lease">): NamespaceAnswer {
  const { history, leases, deletion } = tables;
  const { id, keysFrom } = query;
  const row = leases.get(id);
  const keys = keysFrom === null ? [] : history.listOfLease(id, keysFrom, rowsMax + 1);
  return {
    type: "lease",
    revision: history.counters.revision,
    ttlSeconds: row?.ttlSeconds ?? 0,
    remainingMs: row === null ? 0 : leases.remainingMs(id, row),
    keys: keys.slice(0, rowsMax).filter((key) => !isDeleted(deletion.remainder, key, id)),
    next: keys[rowsMax] ?? null,
  };
}
