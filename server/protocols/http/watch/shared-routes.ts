import type { FastifyInstance } from "fastify";
import { type Static, Type } from "../../../../cluster/documents/schema.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import type { WatchOrder } from "../../../data/watch/relay.ts";
import { queryForm, refuseQuery } from "../forms/query.ts";
import { refuseUnreadConditions } from "../forms/unread-input.ts";
import type { EventStream } from "../kit/event-stream.ts";
import type { StreamHeartbeats } from "../kit/heartbeats.ts";
import { sendLiveEvents } from "../kit/live-events.ts";
import { sendJson } from "../kit/responses.ts";
import { commonProblems, json, problem, type RouteDocs } from "../kit/route-kit.ts";
import { type RouteKit, streamTimeout } from "../kit/route-kit.ts";
import { watchParameters } from "./events.ts";
import { SharedStream } from "./shared-stream.ts";

const closed = { additionalProperties: false };
const count = (description: string) =>
  Type.Integer({ description, minimum: 0, maximum: Number.MAX_SAFE_INTEGER });
const order = Type.Object(
  {
    id: count("Names the watch within its stream."),
    query: Type.Optional(Type.String("Begins the watch: a query of the GET, without `timeout`.")),
    read_bytes: Type.Optional(count("That of the latest event `sent` that the client has read.")),
    end: Type.Optional(Type.Boolean("Ends the watch.")),
  },
  closed,
);
const watches = Type.Array(order, { maxItems: 500, description: "Carried out in this order." });
const opening = Type.Object({ watches }, closed);
const changing = Type.Object(
  {
    stream: Type.String("From the first event of the stream."),
    sequence: count("Counts the changes of the stream from 1. A repeated change has no effect."),
    watches,
  },
  closed,
);

const jsonLimit = {
  bytesMax: 1024 * 1024,
  refusal: () => new ServiceError("body_too_large", "the watches of one request have up to 1 MiB"),
};
const form = queryForm({ timeout: streamTimeout() });

const openingDocs: RouteDocs = {
  id: "openWatchStream",
  summary: "Open one stream for many watches",
  description:
    "For client libraries. The first event is `stream`, with the name for a PATCH. Each event of a watch has the field `watch` with its id. A watch begins with `open`, or with an `error` if it is refused. Then it gets the events of a GET with Flotilla-Liveness, and an `error` ends only this watch. From time to time it gets `sent`, with `read_bytes`. It pauses unless a PATCH returns that number. An `error` without the field `watch` ends the stream. All watches have the rights of this request's token.",
  tags: ["watch"],
  query: form,
  example: { timeout: "1s" },
  body: { watches: [{ id: 1, query: "prefix=gree&initial=true" }] },
  responses: {
    200: { description: "The stream.", content: { "text/event-stream": Type.String() } },
    ...commonProblems,
  },
};

const changingDocs: RouteDocs = {
  id: "changeWatchStream",
  summary: "Begin, continue and end the watches of a stream",
  description:
    "Any node takes it, from the user that has opened the stream. Send one change at a time, and repeat it after a failure. The results arrive in the stream.",
  tags: ["watch"],
  body: { stream: "n1/0b6f4a52", sequence: 1, watches: [{ id: 1, end: true }] },
  responses: {
    200: json("The stream has the change.", Type.Object({})),
    404: problem("`no_such_stream`: open another one, and resume the watches there."),
    ...commonProblems,
  },
};

/** Adds POST and PATCH /v1/watch, which open and change a stream that many watches share. */
export function addSharedRoutes(
  app: FastifyInstance,
  kit: RouteKit,
  beats: StreamHeartbeats,
): void {
  const watchForm = queryForm(watchParameters(kit));
  const { relay } = kit.keyspace;
  app.post<{ readonly Body: Static<typeof opening> }>(
    "/v1/watch",
    { schema: { body: opening }, config: { access: "user", docs: openingDocs, jsonLimit } },
    async (request, reply) => {
      const timeoutMs = form.parseUrl(request).timeout;
      refuseUnreadConditions(request);
      const send = async (events: EventStream, signal: AbortSignal): Promise<void> => {
        const stream = new SharedStream({ kit, watchForm, reply, events });
        const leave = relay.add(stream);
        beats.add(stream);
        await stream.run(request.body.watches.map(orderOf), signal);
        beats.remove(stream);
        leave();
      };
      reply.raw.setHeader("Flotilla-Liveness", "true");
      await sendLiveEvents({ kit, request, reply, timeoutMs, send, isShared: true });
    },
  );
  app.patch<{ readonly Body: Static<typeof changing> }>(
    "/v1/watch",
    { schema: { body: changing }, config: { access: "user", docs: changingDocs, jsonLimit } },
    async (request, reply) => {
      refuseQuery(request);
      refuseUnreadConditions(request);
      const { body, exchange } = request;
      const { stream, sequence } = body;
      const user = exchange.principal.user ?? "";
      await relay.deliver({ stream, user, sequence, orders: body.watches.map(orderOf) });
      sendJson(reply, exchange, 200, {});
    },
  );
}

function orderOf({ id, query, read_bytes, end }: Static<typeof order>): WatchOrder {
  return { id, query: query ?? null, readBytes: read_bytes ?? 0, ends: end ?? false };
}
