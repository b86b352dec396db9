import type { IncomingMessage } from "node:http";

type Request = Pick<IncomingMessage, "headers">;
type JsonObject = Readonly<Record<string, unknown>>;

/** The old names of headers, by their current names. */
export const oldHeaders: ReadonlyMap<string, string> = new Map([
  ["Flotilla-Expires-In-Ms", "Flotilla-Expires-In"],
  ["Flotilla-Replayed", "Idempotency-Replayed"],
]);

/** An old member of an answer, which repeats the member `current` of the same object. */
export interface OldMember {
  /** The member is in each entry of this list. Otherwise it is at the top of the answer. */
  readonly list?: string;
  readonly old: string;
  readonly current: string;
}

/** The old members of the answers to GET, by path. */
export const oldMembers = {
  "/v1/locks": [{ old: "locks", current: "items" }],
  "/v1/cluster": [
    { list: "nodes", old: "id", current: "node_id" },
    { list: "shards", old: "id", current: "shard" },
  ],
  "/v1/cluster/ring": [{ old: "leader_address", current: "leader_http_address" }],
} satisfies Record<string, readonly OldMember[]>;

/**
 * Returns whether the client gets deprecated names. It declines them with a parameter in `Accept`,
 * because browsers send that header to other origins without a preflight request.
 */
function wantsDeprecated({ headers }: Request): boolean {
  return headers.accept?.includes("deprecated=no") !== true;
}

/** Adds the old names of the headers in a list of name, value, name, value and so on. */
export function addOldHeaders(request: Request, headers: string[]): void {
  for (let at = headers.length - 2; at >= 0; at -= 2) {
    const old = oldHeaders.get(headers[at] ?? "");
    if (old !== undefined && wantsDeprecated(request)) {
      headers.push(old, headers[at + 1] ?? "");
    }
  }
}

/** Returns a header under its current name and its old name, for `reply.headers`. */
export function withOldHeader(
  request: Request,
  name: string,
  value: string,
): Record<string, string> {
  const old = wantsDeprecated(request) ? oldHeaders.get(name) : undefined;
  return { [name]: value, [old ?? name]: value };
}

/** Returns the answer to a GET of `path` with its old members. */
export function withOldMembers(
  request: Request,
  path: keyof typeof oldMembers,
  answer: JsonObject,
): JsonObject {
  const members: readonly OldMember[] = wantsDeprecated(request) ? oldMembers[path] : [];
  return members.reduce((whole, { list, old, current }) => {
    const add = (object: JsonObject): JsonObject => ({ ...object, [old]: object[current] });
    // The table names only members that are lists of objects.
    return list === undefined
      ? add(whole)
      : { ...whole, [list]: (whole[list] as readonly JsonObject[]).map(add) };
  }, answer);
}

/** Returns the results of a batch, in which each get also has the members of its record. */
export function withOldResults(request: Request, results: readonly object[]): readonly object[] {
  return wantsDeprecated(request)
    ? results.map((each) => ("record" in each ? { ...each, ...Object(each.record) } : each))
    : results;
}

/** Returns the member `length` of the answer to an append, with a comma before it. */
export function oldLength(request: Request, valueBytes: string): string {
  return wantsDeprecated(request) ? `,"length":${valueBytes}` : "";
}
