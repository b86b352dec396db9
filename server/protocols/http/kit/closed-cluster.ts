import type { ServerResponse } from "node:http";
import type { FastifyRequest } from "fastify";
import { isClosedForWrites } from "../../../../storage/commands/closure.ts";
import { isRestoring } from "../../../../storage/commands/restore-commands.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { notOpenText, type Restores } from "../../../base/api/restores.ts";

type Records = Pick<Restores<unknown>, "mark" | "closure">;

/** The routes that every user may call, and that work on a standby. */
const aboutCluster = /^\/v1\/(cluster|access)\b/;

/** Returns whether a client should look for another cluster. A standby's replicator need not. */
export function isClosedTo(request: FastifyRequest, { mark, closure }: Records): boolean {
  return isClosedForWrites(closure) || (isRestoring(mark) && isForKeys(request));
}

/**
 * Returns the error that a client gets. A standby cannot judge the tokens of its source, and a
 * final refusal would end the programs that reach it before its promotion.
 */
export function shownError(error: unknown, request: FastifyRequest, { mark }: Records): unknown {
  const refusesToken =
    error instanceof ServiceError &&
    (error.code === "unauthenticated" || error.code === "forbidden") &&
    request.headers.authorization !== undefined;
  return refusesToken && isRestoring(mark) && isForKeys(request)
    ? new ServiceError("restoring", notOpenText)
    : error;
}

function isForKeys({ routeOptions: { config, url = "" } }: FastifyRequest): boolean {
  return config.access === "user" && !aboutCluster.test(url);
}

/**
 * Tells a client that the cluster is closed, and ends its connection after this answer. The next
 * connection resolves the name again, and so finds the cluster that has taken over.
 */
export function sayClosed(response: ServerResponse): void {
  response.setHeader("Flotilla-Closed", "true");
  response.setHeader("Connection", "close");
}
