import type { IncomingMessage } from "node:http";
import { ServiceError } from "../../../base/api/errors.ts";
import { type ListMoment, momentOf } from "../../../data/keyspace/moments.ts";
import { clusterTagLength } from "../../../data/watch/positions.ts";
import { forwardedPrefix } from "./forwarded-prefix.ts";
import { decodeBase64Url, splitTarget } from "./percent.ts";
import { type Parameter, parameterNameOf, textParameter } from "./query.ts";

const cursorVersion = 1;
/** The cursor of a snapshot has the two numbers of its moment, each as a double, before its key. */
const momentVersion = 2;
const momentBytes = 17;
/** Like `momentVersion`, with the tag of the cluster between the moment and the key. */
const taggedVersion = 3;
/** Precedes the cursor of a reverse list, whose key is an end, not a start. */
const reverseMark = "r";

/** Returns the query parameter `cursor`. */
export function cursorParameter(): Parameter<string | null> {
  return textParameter({
    description: "`next_cursor` of the previous page, with the other parameters unchanged.",
    allowed: "what next_cursor said",
    otherwise: null,
    read: (text) => text,
  });
}

/** Returns the cursor of the page that begins with the key `position`. */
export function writeCursor(position: Uint8Array, moment?: ListMoment, tag = ""): string {
  const version = tag === "" ? momentVersion : taggedVersion;
  const head = Buffer.alloc(moment ? momentBytes : 1, moment ? version : cursorVersion);
  if (moment) {
    head.writeDoubleBE(moment.lastMove, head.writeDoubleBE(moment.revision, 1));
  }
  return Buffer.concat([head, Buffer.from(tag, "latin1"), position]).toString("base64url");
}

/** Returns a cursor as a list of this direction sends it. */
export function directed(cursor: string, isReverse: boolean): string {
  return isReverse ? reverseMark + cursor : cursor;
}

/** Undoes `directed`. For a cursor of the other direction, the result is no valid cursor. */
export function undirected(cursor: string, isReverse: boolean): string {
  return isReverse ? (cursor.startsWith(reverseMark) ? cursor.slice(1) : "") : cursor;
}

/**
 * Returns the key at which a page begins. Throws `bad_cursor` unless it is in the range of the
 * query: from `start` to `end`, or to the last key if `end` is null.
 */
export function readCursor(cursor: string, start: Uint8Array, end: Uint8Array | null): Uint8Array {
  const bytes = decodeBase64Url(cursor);
  return checked(bytes?.[0] === cursorVersion ? bytes.subarray(1) : null, start, end);
}

/** Like `readCursor`, for a snapshot. */
export function readMomentCursor(cursor: string, start: Uint8Array, end: Uint8Array | null) {
  const bytes = Buffer.from(decodeBase64Url(cursor) ?? []);
  const hasTag = bytes[0] === taggedVersion;
  const keyAt = momentBytes + (hasTag ? clusterTagLength : 0);
  const hasMoment = (hasTag || bytes[0] === momentVersion) && bytes.length >= keyAt;
  const [revision, lastMove] = hasMoment
    ? [bytes.readDoubleBE(1), bytes.readDoubleBE(9)]
    : [-1, -1];
  const isValid = [revision, lastMove].every((each) => Number.isSafeInteger(each) && each >= 0);
  const position = checked(isValid ? bytes.subarray(keyAt) : null, start, end);
  const tag = hasTag && { tag: bytes.toString("latin1", momentBytes, keyAt) };
  return { start: position, moment: momentOf(revision, lastMove), ...tag };
}

function checked(key: Uint8Array | null, start: Uint8Array, end: Uint8Array | null): Uint8Array {
  if (!key || Buffer.compare(key, start) < 0 || (end && Buffer.compare(key, end) > 0)) {
    throw new ServiceError(
      "bad_cursor",
      "the cursor does not belong to this query; begin again without a cursor",
    );
  }
  return key;
}

/** Returns the `Link` header of a page, which leads to the next page of the same query. */
export function nextLink(
  { url = "", headers }: IncomingMessage,
  cursor: string,
): readonly [string, string] {
  const { path, query } = splitTarget(url);
  const kept = query.split("&").filter((pair) => pair !== "" && parameterNameOf(pair) !== "cursor");
  const nextQuery = [...kept, `cursor=${cursor}`].join("&");
  return ["Link", `<${forwardedPrefix(headers)}${path}?${nextQuery}>; rel="next"`];
}
