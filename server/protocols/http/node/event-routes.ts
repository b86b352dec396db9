import { isUtf8 } from "node:buffer";
import { Type } from "../../../../cluster/documents/schema.ts";
import { authorize, authorizeCluster } from "../../../base/access/authorize.ts";
import type { Principal } from "../../../base/api/principal.ts";
import type { ClusterEventKind, RecordedEvent } from "../../../base/api/events.ts";
import type { NodeDiagnostics } from "../../../telemetry/diagnostics.ts";
import { queryForm, switchParameter, textParameter } from "../forms/query.ts";
import type { EventStream } from "../kit/event-stream.ts";
import { sendLiveEvents } from "../kit/live-events.ts";
import { commonProblems, type RouteDocs, type Routes, streamTimeout } from "../kit/route-kit.ts";

const form = queryForm({
  after: textParameter({
    description:
      "Only events after the one with this id, as Last-Event-ID does (which wins when both are there).",
    allowed: "the id of an event",
    otherwise: null,
    read: (text) => text,
  }),
  copies: switchParameter(
    "Also the deletions and restores that other nodes have served, up to 20 per node and minute. Leave it off to add up the events of all nodes.",
  ),
  timeout: streamTimeout(),
});

/** Adds GET /v1/events, which sends what happens in the cluster as server-sent events. */
export function eventRoutes(diagnostics: NodeDiagnostics): Routes {
  return (app, kit) => {
    app.get(
      "/v1/events",
      { config: { access: "metrics", docs: eventDocs } },
      async (request, reply) => {
        const { after, copies, timeout } = form.parseUrl(request);
        const header = request.headers["last-event-id"];
        const resume = typeof header === "string" && header !== "" ? header : after;
        const send = async (stream: EventStream, signal: AbortSignal): Promise<void> => {
          for await (const event of diagnostics.events(resume, signal)) {
            if (event.isCopy === true && !copies) {
              continue;
            }
            const shown = visibleTo(kit.access.renewed(request.exchange.principal), event);
            await stream.send("message", event.id, JSON.stringify(jsonEvent(shown)));
          }
        };
        await sendLiveEvents({ kit, request, reply, timeoutMs: timeout, send });
      },
    );
  };
}

/** Removes the user and the prefix from a deletion or a restore if the client may not see them. */
function visibleTo(principal: Principal | null, event: RecordedEvent): RecordedEvent {
  const { keys, ...rest } = event;
  const isVisible =
    keys === undefined ||
    (principal !== null &&
      (authorizeCluster(principal, "admin") === null ||
        authorize(principal, { type: "get", key: keys.prefix }) === null));
  const verb = event.kind === "prefix_restored" ? "restored" : "deleted";
  return isVisible ? event : { ...rest, detail: `a client has ${verb} keys by prefix` };
}

function jsonEvent({ kind, at, detail, nodeId, shard, durationMs, keys }: RecordedEvent) {
  return {
    kind,
    at: at.toISOString(),
    detail,
    ...(nodeId === undefined ? {} : { node_id: nodeId }),
    ...(shard === undefined ? {} : { shard }),
    ...(durationMs === undefined ? {} : { duration_ms: Math.round(durationMs) }),
    ...(keys === undefined ? {} : jsonKeys(kind, keys)),
  };
}

function jsonKeys(
  kind: ClusterEventKind,
  { user, prefix, count, isAtLeast }: NonNullable<RecordedEvent["keys"]>,
) {
  const bytes = Buffer.from(prefix);
  const named = isUtf8(bytes)
    ? { prefix: bytes.toString() }
    : { prefix64: bytes.toString("base64url") };
  const counted = kind === "prefix_restored" ? "written_keys" : "deleted_keys";
  return { user, ...named, [counted]: count, ...(isAtLeast === true && { at_least: true }) };
}

const eventDocs: RouteDocs = {
  id: "watchCluster",
  summary: "Watch what happens in the cluster, as server-sent events",
  example: { timeout: "1s" },
  description:
    "First the latest events that this node has seen since its start, then each new one: nodes that are lost or connected, new leaders and for how long their shards had none. The data is JSON with `kind`, `at`, `detail` (a sentence) and, where they apply, `node_id`, `shard` and `duration_ms`. A deletion or a restore by prefix names the node that has served it. It has `user`, `prefix` (or `prefix64`) and `deleted_keys` or `written_keys`, for administrators and for clients that may read the prefix. `at_least` is true if more keys may have been deleted.",
  tags: ["cluster"],
  query: form,
  headers: { "Last-Event-ID": "Continue after this event." },
  responses: {
    200: { description: "The stream.", content: { "text/event-stream": Type.String() } },
    ...commonProblems,
  },
};
