import type { IncomingHttpHeaders } from "node:http";
import { Revision, type Served, ShardId } from "../../../base/api/service.ts";
import { ServiceError } from "../../../base/api/errors.ts";

/** The newest revision that a client has seen of each shard. */
export type SeenRevisions = ReadonlyMap<ShardId, Revision>;

const tokenCharactersMax = 8192;
/** Shard 0 has no keys. Its pair holds the id of the last arc move that the client has seen. */
const moves = ShardId(0);
/** Maximum growth of a token by one answer. By default, nginx takes only 4 KiB of headers. */
const addedCharactersMax = 3072;
/**
 * Replaces a token that has no room for all its shards. It names a move that no node knows, so the
 * nodes of every release answer its reads linearizably.
 */
const everything = formatToken([[moves, Revision(Number.MAX_SAFE_INTEGER)]]);

/**
 * Parses a session token, the value of the header `Flotilla-Session`. It consists of pairs
 * `shard-revision` in base 36, joined by dots. Clients send back the token that they last received.
 */
export function parseSession(token: string): SeenRevisions {
  const seen = new Map<ShardId, Revision>();
  if (
    token.length > tokenCharactersMax ||
    !/^[0-9a-z]+-[0-9a-z]+(\.[0-9a-z]+-[0-9a-z]+)*$/.test(token)
  ) {
    throw malformed();
  }
  for (const pair of token.split(".")) {
    const [shard = NaN, revision = NaN] = pair.split("-").map((digits) => parseInt(digits, 36));
    if (!Number.isSafeInteger(revision) || shard >= 2 ** 31) {
      throw malformed();
    }
    seen.set(ShardId(shard), Revision(revision));
  }
  return seen;
}

/** The parts of one answer that a session remembers. */
type Answer = Omit<Served<{ readonly revision: Revision }>, "servedBy" | "stalenessMs">;

/**
 * Returns the header with the client's next token: that of the request, updated with one answer or
 * with all that a call has seen. Returns nothing if no shard has answered.
 */
export function sessionHeader(
  headers: IncomingHttpHeaders,
  news: Answer | SeenRevisions | null,
): [] | [string, string] {
  const before = headers["flotilla-session"]?.toString();
  if (news === null) {
    return [];
  }
  return ["Flotilla-Session", "shard" in news ? withAnswer(before, news) : merged(before, news)];
}

function withAnswer(before: string | undefined, answer: Answer): string {
  const { shard, shards, lastMove = 0, value } = answer;
  if (before === undefined && shards === undefined && lastMove === 0) {
    // Plain reads and writes need no map.
    return `${shard.toString(36)}-${value.revision.toString(36)}`;
  }
  const seen = new Map((shards ?? [shard]).map((each) => [each, value.revision]));
  return merged(before, lastMove === 0 ? seen : seen.set(moves, Revision(lastMove)));
}

function merged(before: string | undefined, news: SeenRevisions): string {
  const seen = new Map(before === undefined ? [] : parseSession(before));
  for (const [shard, revision] of news) {
    seen.set(shard, Revision(Math.max(revision, seen.get(shard) ?? 0)));
  }
  const text = formatToken([...seen]);
  const room = Math.min(tokenCharactersMax, (before?.length ?? 0) + addedCharactersMax);
  return text.length > room || seen.get(moves) === Number.MAX_SAFE_INTEGER ? everything : text;
}

function formatToken(pairs: readonly (readonly [ShardId, Revision])[]): string {
  return pairs.map(([id, at]) => `${id.toString(36)}-${at.toString(36)}`).join(".");
}

function malformed(): ServiceError {
  return new ServiceError(
    "bad_request",
    "Flotilla-Session must be the value of that header in an earlier answer",
  );
}
