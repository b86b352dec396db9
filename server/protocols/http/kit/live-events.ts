import type { FastifyReply, FastifyRequest } from "fastify";
import { EventStream } from "./event-stream.ts";
import { type RouteKit, streamSignal } from "./route-kit.ts";

/** A request that is answered with events about the cluster, or with those of many watches. */
export interface LiveEvents {
  readonly kit: RouteKit;
  readonly request: FastifyRequest;
  readonly reply: FastifyReply;
  /** Time after which the stream ends. Null: it has no limit. */
  readonly timeoutMs: number | null;
  /** Whether the stream carries watches, which count in its place. */
  readonly isShared?: boolean;
  /** Sends the events. Must return soon after `signal` is aborted. */
  readonly send: (stream: EventStream, signal: AbortSignal) => Promise<void>;
}

/**
 * Answers a request with server-sent events. The stream ends after its timeout, when the client
 * disconnects, when the node stops, or when the client loses the right to use the route.
 */
export async function sendLiveEvents(events: LiveEvents): Promise<void> {
  const { kit, request, reply, timeoutMs, send } = events;
  const { exchange } = request;
  exchange.becomeWatcher(events.isShared !== true);
  const ends = streamSignal(request, timeoutMs);
  const grant = kit.gate.grant(request);
  const stream = new EventStream(reply, exchange);
  kit.heartbeats.add(stream);
  try {
    await send(stream, AbortSignal.any([ends, grant.lost]));
    grant.lost.throwIfAborted();
  } catch (error) {
    if (!ends.aborted) {
      stream.fail(error, request.id);
    }
  } finally {
    grant.end();
    kit.heartbeats.remove(stream);
    stream.end();
  }
}
