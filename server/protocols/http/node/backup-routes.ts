import type { ServerResponse } from "node:http";
import type { FastifyReply, FastifyRequest } from "fastify";
import { Type } from "../../../../cluster/documents/schema.ts";
import { encodeFailure } from "../../../../storage/backup/records/records.ts";
import { backupUnreadMs } from "../../../base/api/backups.ts";
import { ServiceError, shuttingDown } from "../../../base/api/errors.ts";
import { systemTimers } from "../../../base/runtime/timers.ts";
import { refuseQuery } from "../forms/query.ts";
import { asServiceError } from "../kit/problems.ts";
import { commonHeaders } from "../kit/responses.ts";
import {
  commonProblems,
  problem,
  type RouteDocs,
  type RouteKit,
  type Routes,
} from "../kit/route-kit.ts";

const contentType = "application/vnd.flotilla.backup";

const docs: RouteDocs = {
  id: "takeBackup",
  summary: "Read the whole cluster as it is at one moment",
  tags: ["cluster"],
  description:
    "Streams the records that `flotilla backup` stores: keys, TTL groups, kept answers, users and roles. Writes pause briefly at the start. If the backup fails later, the last record has the reason, and the connection is closed before the end of the answer. See storage/backup/format.md.",
  responses: {
    ...commonProblems,
    200: {
      description: "The records. They are complete only with the record `end`.",
      content: { [contentType]: Type.String({ format: "binary" }) },
    },
    409: problem("`backup_running`: this node is taking another backup."),
    503: problem("`no_leader`, `backup_failed`, `restoring`, `starting`. See Retry-After."),
    507: problem("`disk_full`: a leader has used up the reserve of its disk."),
  },
};

/** Time in which a client can read why its backup has failed, before its connection is closed. */
const closeGraceMs = 1000;

/** Adds POST /v1/backups. */
export const backupRoutes: Routes = (app, kit) => {
  app.post("/v1/backups", { config: { access: "admin", docs } }, async (request, reply) => {
    refuseQuery(request);
    await kit.gate.confirmAdministrator(request);
    const { gone, closing } = request.exchange;
    const ending = new AbortController();
    const stop = (): void => ending.abort(shuttingDown());
    closing.addEventListener("abort", stop);
    try {
      if (closing.aborted) {
        stop();
      }
      await send(kit, request, reply, AbortSignal.any([gone, ending.signal]));
    } finally {
      closing.removeEventListener("abort", stop);
    }
  });
};

async function send(
  { service, gate, connections }: RouteKit,
  request: FastifyRequest,
  reply: FastifyReply,
  signal: AbortSignal,
): Promise<void> {
  const response = reply.raw;
  request.exchange.isLasting = true;
  try {
    for await (const block of service.backups.take(signal)) {
      // The client may lose its rights while the backup lasts.
      const refusal = gate.lateRefusal(request);
      if (refusal !== null) {
        throw refusal;
      }
      if (!response.headersSent) {
        reply.hijack();
        connections.allowStall(response, backupUnreadMs);
        const headers = ["Content-Type", contentType, "X-Accel-Buffering", "no"];
        response.writeHead(200, [...commonHeaders(request.exchange), ...headers]);
      }
      await write(response, block, signal);
    }
    response.end();
  } catch (thrown) {
    const error = request.exchange.gone.aborted ? clientLeft() : thrown;
    if (response.headersSent) {
      // The answer gets no proper end, so that no program takes it for a whole backup.
      response.write(encodeFailure(asServiceError(error).message));
      const timer = systemTimers.after(closeGraceMs, () => response.destroy());
      response.once("close", () => timer.cancel());
    }
    throw error;
  }
}

/**
 * Resolves when the connection has taken the block, or when `signal` is aborted. Rejects if the
 * write fails, which can happen before the connection reports its end.
 */
function write(response: ServerResponse, block: Uint8Array, signal: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    const stop = (): void => resolve();
    const done = (error?: Error | null): void => {
      signal.removeEventListener("abort", stop);
      if (error) {
        reject(clientLeft());
      } else {
        resolve();
      }
    };
    signal.addEventListener("abort", stop, { once: true });
    response.write(block, done);
  });
}

function clientLeft(): ServiceError {
  return new ServiceError("backup_failed", "the client has left before the end of the backup");
}
