import type { FastifyReply, FastifyRequest, RouteGenericInterface } from "fastify";
import { ignoreServiceError } from "../../../base/api/errors.ts";
import type { KeyedChange } from "../../../base/api/meta-changes.ts";
import { keyOfUser } from "../../../base/api/principal.ts";
import { idempotencyOfWhole } from "../forms/conditions.ts";
import { splitTarget } from "../forms/percent.ts";
import { parameterOf } from "../forms/query.ts";
import { replayHeader, sendJson } from "./responses.ts";
import { idempotencyHeader, type RouteDocs, type RouteKit } from "./route-kit.ts";

/** The successful answer of a route. */
export interface JsonAnswer {
  /** The default is 200. */
  readonly status?: number;
  readonly body: object;
}

/** Returns the description of a route that honours `Idempotency-Key`. */
export function withIdempotency(docs: RouteDocs): RouteDocs {
  return { ...docs, headers: { ...docs.headers, ...idempotencyHeader } };
}

/** Returns the `Idempotency-Key` of an administrator's request. It belongs to the path. */
export function keyedChangeOf(kit: RouteKit, request: FastifyRequest): KeyedChange | undefined {
  const given = idempotencyOfWhole(request);
  const { path, query } = splitTarget(request.raw.url ?? "");
  const isDryRun = !["false", "0"].includes(parameterOf(query, "dry_run") ?? "false");
  if (given === null || isDryRun) {
    return undefined;
  }
  const key = keyOfUser(request.exchange.principal.user, given.key);
  return kit.service.keyedChange(Buffer.from(path), { ...given, key });
}

/**
 * Returns the options of a route for administrators, whose answer the meta shard keeps for an
 * `Idempotency-Key`. `work` runs again if an attempt has ended without an answer, so it must make
 * its changes through `once`.
 *
 * @param needsKey returns false for a request that is safe to repeat without a key
 */
export function keyedRoute<Route extends RouteGenericInterface = RouteGenericInterface>(
  kit: RouteKit,
  docs: RouteDocs,
  work: (request: FastifyRequest<Route>, once?: KeyedChange) => Promise<JsonAnswer>,
  needsKey: (request: FastifyRequest) => boolean = () => true,
) {
  const handler = async (request: FastifyRequest<Route>, reply: FastifyReply): Promise<void> => {
    const keyed = needsKey(request) ? keyedChangeOf(kit, request) : undefined;
    const earlier = keyed === undefined ? null : await keyed.recall();
    let answer: JsonAnswer;
    if (earlier !== null) {
      answer = JSON.parse(earlier) as JsonAnswer;
    } else {
      answer = await work(request, keyed?.step("change"));
      answer = keyed === undefined ? answer : await firstOf(keyed, answer);
    }
    const { status = 200, body } = answer;
    sendJson(reply, request.exchange, status, body, replayHeader(request, earlier !== null));
  };
  return { config: { access: "admin", docs: withIdempotency(docs) }, handler } as const;
}

/** Stores an answer, and resolves to the first stored one. If that fails, resolves to this one. */
async function firstOf(keyed: KeyedChange, answer: JsonAnswer): Promise<JsonAnswer> {
  const kept = await keyed.keep(JSON.stringify(answer)).catch(ignoreServiceError);
  return kept === null ? answer : (JSON.parse(kept) as JsonAnswer);
}
