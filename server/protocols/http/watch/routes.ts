import type { FastifyRequest } from "fastify";
import { Type } from "../../../../cluster/documents/schema.ts";
import type { ChangeEvent } from "../../../../storage/commands/commands.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import {
  decodePositions,
  encodePositions,
  isForeignId,
  issuerOf,
} from "../../../data/watch/positions.ts";
import { runWork } from "../../../base/runtime/long-work.ts";
import { type EventData, eventData, EventStream } from "../kit/event-stream.ts";
import { StreamHeartbeats } from "../kit/heartbeats.ts";
import { jsonKey, jsonRecord, transactionId } from "../forms/json-values.ts";
import { keyOfBase64 } from "../forms/keys.ts";
import {
  keyParameter,
  listParameter,
  queryForm,
  switchParameter,
  textParameter,
} from "../forms/query.ts";
import {
  callOf,
  commonProblems,
  key64Parameter,
  type RouteDocs,
  type RouteKit,
  type Routes,
  streamSignal,
  streamTimeout,
} from "../kit/route-kit.ts";
import type {
  EntryMark,
  WatchItem,
  WatchPositions,
  WatchStream,
} from "../../../base/api/service.ts";
import type { Keyspace, KeysWatch } from "../../../data/keyspace/keyspace.ts";

/** Adds GET /v1/watch, which sends changes as server-sent events that any node can resume. */
export const watchRoutes: Routes = (app, kit) => {
  const form = watchForm(kit);
  const quickBeats = new StreamHeartbeats(quickBeatMs);
  app.get(
    "/v1/watch",
    { config: { access: "user", docs: watchDocs(form) } },
    async (request, reply) => {
      const isChecked = request.headers["flotilla-liveness"] === "true";
      const ids = new WatchIds(kit.keyspace);
      const onLive = (): void => (isChecked ? stream.signal("live") : undefined);
      const watch = { ...watchRequestOf(form, request, ids), onLive, ids, marksEntries: isChecked };
      // Start the watch before sending the status, so that an immediate error gets its own status.
      const items = await kit.keyspace.watch(watch, callOf(request, null));
      const headers = isChecked ? ["Flotilla-Liveness", "true"] : [];
      const stream = new EventStream(reply, request.exchange, headers);
      await sendEvents(items, watch, request, stream, isChecked ? quickBeats : kit.heartbeats);
    },
  );
};

/** Interval of heartbeats for a client that sends `Flotilla-Liveness`. */
const quickBeatMs = 1000;

/** Writes and checks the ids of one watch; see `encodePositions`. */
class WatchIds {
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

type NamedWatch = KeysWatch & { readonly ids: WatchIds; readonly marksEntries: boolean };

function watchForm(kit: RouteKit) {
  const { keyBytesMax } = kit.config;
  return queryForm({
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
    timeout: streamTimeout(),
  });
}

function watchRequestOf(
  form: ReturnType<typeof watchForm>,
  request: FastifyRequest,
  ids: WatchIds,
): KeysWatch {
  const { prefix, key, key64, initial, previous, after, timeout } = form.parseUrl(request);
  const header = request.headers["last-event-id"];
  const resume = typeof header === "string" && header !== "" ? header : after;
  return {
    selectors: [
      ...prefix.map((each) => ({ type: "prefix", prefix: each }) as const),
      ...[...key, ...key64.map(keyOfBase64)].map((each) => ({ type: "key", key: each }) as const),
    ],
    after: resume === null ? null : positionsOf(resume),
    isForeign: () => resume !== null && ids.isForeign(resume),
    initial,
    wantPrevious: previous,
    signal: streamSignal(request, timeout),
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

async function sendEvents(
  items: WatchStream,
  watch: NamedWatch,
  request: FastifyRequest,
  stream: EventStream,
  heartbeats: StreamHeartbeats,
): Promise<void> {
  heartbeats.add(stream);
  try {
    for await (const item of items) {
      await (request.exchange.meter?.pace(watch.signal) ?? request.exchange.nextSlice());
      if (watch.signal.aborted) {
        break;
      }
      await sendItem(stream, item, watch);
    }
  } catch (error) {
    if (!watch.signal.aborted) {
      stream.fail(error, request.id);
    }
  } finally {
    heartbeats.remove(stream);
    stream.end();
  }
}

/** Sends one item. This is a separate function, because a waiting loop keeps its data alive. */
async function sendItem(
  stream: EventStream,
  item: WatchItem,
  { wantPrevious, ids, marksEntries }: NamedWatch,
): Promise<void> {
  if (item.type === "records") {
    const [first] = item.events;
    const bytes = first?.record?.value.length ?? 0;
    const data = await runWork(bytes, () => item.events.map((it) => encode(it, wantPrevious)));
    await stream.sendAll("put", ids.of(item.positions), data);
  } else if (item.type !== "filler") {
    const name = item.type === "change" ? item.event.kind : item.type;
    const fields = marksEntries && "entry" in item ? fieldsOf(item.entry) : "";
    await stream.send(name, ids.of(item.positions), await dataOf(item, wantPrevious), fields);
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

function watchDocs(form: ReturnType<typeof watchForm>): RouteDocs {
  return {
    id: "watchKeys",
    summary: "Watch changes as server-sent events",
    example: { prefix: "gree", initial: true, timeout: "1s" },
    description:
      "Events: `put`, `delete`, `expire` with the change as JSON, which has `kind` (the name of the event), the members of an `Item` (after a deletion only the key and `revision`), and where they apply `previous` and `transaction_id`; `synced` when the initial state is complete; `progress` when only positions moved; `reset` when history is gone, followed by the current state as puts and `synced`; `error` before the stream ends, for example because this node gets no changes of a shard. Each id resumes, on any node.",
    tags: ["watch"],
    query: form,
    headers: {
      "Last-Event-ID": "Resume after this event.",
      "Flotilla-Liveness":
        "`true` asks for a heartbeat every second, for the event `live` once changes of all shards arrive, and for the fields `shard` and `more`, which group the changes of one log entry. The answer repeats the header.",
    },
    responses: {
      200: { description: "The stream.", content: { "text/event-stream": Type.String() } },
      ...commonProblems,
    },
  };
}
