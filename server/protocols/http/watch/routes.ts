import type { FastifyRequest } from "fastify";
import { Type } from "../../../../cluster/documents/schema.ts";
import type { WatchStream } from "../../../base/api/service.ts";
import { type AnyQueryForm, queryForm } from "../forms/query.ts";
import { EventStream } from "../kit/event-stream.ts";
import { StreamHeartbeats } from "../kit/heartbeats.ts";
import {
  callOf,
  commonProblems,
  type RouteDocs,
  type Routes,
  streamSignal,
  streamTimeout,
} from "../kit/route-kit.ts";
import { type EventFormat, sendItem, WatchIds, watchOf, watchParameters } from "./events.ts";
import { addSharedRoutes } from "./shared-routes.ts";

/** Adds the routes of /v1/watch, which send changes as events that any node can resume. */
export const watchRoutes: Routes = (app, kit) => {
  const form = queryForm({ ...watchParameters(kit), timeout: streamTimeout() });
  const quickBeats = new StreamHeartbeats(quickBeatMs);
  app.get(
    "/v1/watch",
    { config: { access: "user", docs: watchDocs(form) } },
    async (request, reply) => {
      const isChecked = request.headers["flotilla-liveness"] === "true";
      const query = form.parseUrl(request);
      const header = request.headers["last-event-id"];
      const after = typeof header === "string" && header !== "" ? header : query.after;
      const ids = new WatchIds(kit.keyspace);
      const watch = {
        ...watchOf({ ...query, after }, ids),
        signal: streamSignal(request, query.timeout),
        onLive: (): void => (isChecked ? stream.signal("live") : undefined),
        ids,
        marksEntries: isChecked,
        tag: "",
      };
      // Start the watch before sending the status, so that an immediate error gets its own status.
      const items = await kit.keyspace.watch(watch, callOf(request, null));
      const headers = isChecked ? ["Flotilla-Liveness", "true"] : [];
      const stream = new EventStream(reply, request.exchange, headers);
      await sendEvents(items, watch, request, stream, isChecked ? quickBeats : kit.heartbeats);
    },
  );
  addSharedRoutes(app, kit, quickBeats);
};

/** Interval of heartbeats for a client that sends `Flotilla-Liveness`. */
const quickBeatMs = 1000;

async function sendEvents(
  items: WatchStream,
  watch: EventFormat & { readonly signal: AbortSignal },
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

function watchDocs(form: AnyQueryForm): RouteDocs {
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
