/** One watch over HTTP: reads its query, and writes its items as server-sent events. */
import type { ChangeEvent } from "../../../../storage/commands/commands.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import type { EntryMark, WatchItem, WatchPositions } from "../../../base/api/service.ts";
import { runWork } from "../../../base/runtime/long-work.ts";
import type { Keyspace, KeysWatch } from "../../../data/keyspace/keyspace.ts";
import {
  decodePositions,
  encodePositions,
  isForeignId,
  issuerOf,
} from "../../../data/watch/positions.ts";
import { jsonKey, jsonRecord, transactionId } from "../forms/json-values.ts";
import { keyOfBase64 } from "../forms/keys.ts";
import {
  keyParameter,
  listParameter,
  type QueryForm,
  switchParameter,
  textParameter,
} from "../forms/query.ts";
import { type EventData, eventData, type EventStream } from "../kit/event-stream.ts";
import { key64Parameter, type RouteKit } from "../kit/route-kit.ts";

/** How the events of one watch are written. */
export interface EventFormat {
  readonly ids: WatchIds;
  readonly wantPrevious: boolean;
  readonly marksEntries: boolean;
  /** The line that names the watch in a shared stream, or an empty string. */
  readonly tag: string;
}

/** The form of a query that has `watchParameters`. */
export type WatchForm = QueryForm<ReturnType<typeof watchParameters>>;

/** Writes and checks the ids of one watch; see `encodePositions`. */
export class WatchIds {
  readonly #keyspace: Keyspace;
  /** The lineage at the start of the watch. A node without a map does not know it yet. */
  #lineage: string | null;

  constructor(keyspace: Keyspace) {
    this.#keyspace = keyspace;
    this.#lineage = keyspace.clusterTag === null ? null : keyspace.lineage;
  }

  of(positions: WatchPositions): string {
    this.#lineage ??= this.#keyspace.lineage;
    const { clusterTag, ids } = this.#keyspace;
    return encodePositions(positions, this.#lineage, clusterTag ?? "", ids.issuer);
  }

  isForeign(id: string): boolean {
    this.#lineage ??= this.#keyspace.lineage;
    const { clusterTag, ids } = this.#keyspace;
    const issuer = issuerOf(id);
    return (
      isForeignId(id, this.#lineage, clusterTag ?? "") || (issuer !== null && ids.isUndone(issuer))
    );
  }
}

/** Returns the query parameters that select the keys of a watch, and its start. */
export function watchParameters(kit: RouteKit) {
  const { keyBytesMax } = kit.config;
  return {
    prefix: listParameter(
      keyParameter("Keys that begin with these bytes. Can be repeated.", keyBytesMax),
    ),
    key: listParameter(keyParameter("This key. Can be repeated.", keyBytesMax)),
    key64: listParameter(key64Parameter()),
    initial: switchParameter("Send the current state first, as put events, and then `synced`."),
    previous: switchParameter("Include the previous record in each event."),
    after: textParameter({
      description:
        "Resume after the event with this id, as Last-Event-ID does (which wins when both are there).",
      allowed: "the id of an event",
      otherwise: null,
      read: (text) => text,
    }),
  };
}

/** Returns the watch that a query asks for. Throws if its keys or its id are malformed. */
export function watchOf(
  { prefix, key, key64, initial, previous, after }: ReturnType<WatchForm["parse"]>,
  ids: WatchIds,
): Omit<KeysWatch, "signal"> {
  return {
    selectors: [
      ...prefix.map((each) => ({ type: "prefix", prefix: each }) as const),
      ...[...key, ...key64.map(keyOfBase64)].map((each) => ({ type: "key", key: each }) as const),
    ],
    after: after === null ? null : positionsOf(after),
    isForeign: () => after !== null && ids.isForeign(after),
    initial,
    wantPrevious: previous,
  };
}

function positionsOf(id: string): WatchPositions {
  const positions = decodePositions(id);
  if (positions === null) {
    throw new ServiceError(
      "bad_cursor",
      "Last-Event-ID (or ?after=) must be the id of an event of an earlier watch",
    );
  }
  return positions;
}

/** Sends one item. This is a separate function, because a waiting loop keeps its data alive. */
export async function sendItem(
  stream: EventStream,
  item: WatchItem,
  { wantPrevious, ids, marksEntries, tag }: EventFormat,
): Promise<void> {
  if (item.type === "records") {
    const [first] = item.events;
    const bytes = first?.record?.value.length ?? 0;
    const data = await runWork(bytes, () => item.events.map((it) => encode(it, wantPrevious)));
    await stream.sendAll("put", ids.of(item.positions), data, tag);
  } else if (item.type !== "filler") {
    const name = item.type === "change" ? item.event.kind : item.type;
    const fields = marksEntries && "entry" in item ? fieldsOf(item.entry) : "";
    await stream.send(name, ids.of(item.positions), await dataOf(item, wantPrevious), tag + fields);
  }
}

/** The data of a change is the same for all watches, so its mark has fields of its own. */
function fieldsOf({ shard, hasMore }: EntryMark): string {
  return `shard: ${shard}\n${hasMore ? "more: true\n" : ""}`;
}

type Written = EventData | Promise<EventData>;

/** The encoded data of each change, so that all watchers of the change share the same bytes. */
const written = new WeakMap<ChangeEvent, Written>();
const writtenWithPrevious = new WeakMap<ChangeEvent, Written>();

function dataOf(item: WatchItem, wantPrevious: boolean): Written {
  if (item.type !== "change") {
    return "{}";
  }
  const cache = wantPrevious ? writtenWithPrevious : written;
  let data = cache.get(item.event);
  if (data === undefined) {
    const { event } = item;
    const previous = wantPrevious ? event.previous : null;
    const bytes = (event.record?.value.length ?? 0) + (previous?.value.length ?? 0);
    data = runWork(bytes, () => encode(event, wantPrevious));
    cache.set(event, data);
  }
  return data;
}

function encode(event: ChangeEvent, wantPrevious: boolean): EventData {
  const { kind, key, record, previous, revision, home } = event;
  return eventData({
    kind,
    ...jsonKey(key),
    ...(record === null ? { revision: String(revision) } : jsonRecord(record)),
    ...(home === undefined ? {} : { transaction_id: transactionId(home, revision) }),
    ...(wantPrevious ? { previous: previous && jsonRecord(previous) } : {}),
  });
}
