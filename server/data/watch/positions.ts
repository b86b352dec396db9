import { type ShardId, ShardId as makeShardId } from "../../../cluster/types.ts";
import type { WatchPosition, WatchPositions } from "../../base/api/service.ts";

/** The position before the first entry of a log. */
export const firstPosition: WatchPosition = { index: 0, events: 0 };

/** Returns the position after all changes of the entry at `index`. */
export function positionAt(index: number): WatchPosition {
  return { index, events: 0 };
}

/**
 * Returns a negative number if position `a` is before `b`, zero if they are equal, and a positive
 * number if `a` is after `b`.
 */
export function comparePositions(a: WatchPosition, b: WatchPosition): number {
  return a.index - b.index || a.events - b.events;
}

/**
 * Returns the index of the last log entry that has changes before this position. A replica must
 * have applied this entry to continue from the position.
 */
export function indexNeeded({ index, events }: WatchPosition): number {
  return events === 0 ? index : index + 1;
}

const mark = "v1";
const anyMark = /^v1(-[0-9a-f]{1,32}((_[0-9a-z]{1,11}){3})?)?$/;

/** The data directory that has issued an id, by a hash of its instance id, and its state then. */
export type IssuingDirectory = readonly [directory: number, incarnation: number, turn: number];

/** This node as the issuer of ids. */
export interface IdIssuer {
  readonly issuer: IssuingDirectory;
  isUndone(issuer: IssuingDirectory): boolean;
}

/** Number of digits of the cluster's id that a watch id has. A lineage alone is shorter. */
export const clusterTagLength = 12;

function markOf(lineage: string): string {
  return lineage === "" ? mark : `${mark}-${lineage}`;
}

/**
 * Encodes positions as the text that clients send back to resume a watch. Clients must not
 * interpret it. The format is `v1`, followed by `~shard.index` or `~shard.index-events` for each
 * shard in ascending order. All characters are safe in a header, in an event id and in a query
 * parameter. Text without any shard (`v1`) makes the watch send the current state again.
 *
 * After an arc move, the text has `~0.move`: the id of the last move that the watch has passed.
 *
 * The text names its logs after `v1-`: by the `tag` of the cluster, and in a restored cluster by
 * `RestoreMark.lineage`. Without both, it begins with `v1` alone. The `issuer` follows a tag, as
 * three numbers with `_` before each: an old copy of the same cluster uses its indexes again.
 */
export function encodePositions(
  positions: WatchPositions,
  lineage = "",
  tag = "",
  issuer?: IssuingDirectory,
): string {
  let text = markOf(positions.size === 0 ? lineage : tag + lineage);
  if (issuer !== undefined && tag !== "" && positions.size > 0) {
    text += `_${issuer[0].toString(36)}_${issuer[1].toString(36)}_${issuer[2].toString(36)}`;
  }
  for (const [shard, { index, events }] of [...positions].sort(([a], [b]) => a - b)) {
    text += events === 0 ? `~${shard}.${index}` : `~${shard}.${index}-${events}`;
  }
  return text;
}

/**
 * Returns whether an id belongs to other logs than those of this cluster and lineage. A client
 * may have stored an id without a tag, which counts as one of this cluster.
 */
export function isForeignId(text: string, lineage: string, tag: string): boolean {
  const [first] = text.split(/[_~]/, 1);
  return first !== markOf(lineage) && first !== markOf(tag + lineage);
}

/** Returns the issuer of a valid id, or null if it names none. */
export function issuerOf(text: string): IssuingDirectory | null {
  const [first = ""] = text.split("~", 1);
  const [, directory, incarnation = 0, turn = 0] = first
    .split("_")
    .map((part) => parseInt(part, 36));
  return directory === undefined ? null : [directory, incarnation, turn];
}

/** Decodes positions that a client has sent. Returns null if the text is not valid. */
export function decodePositions(text: string): WatchPositions | null {
  const [first = "", ...parts] = text.split("~");
  if (!anyMark.test(first)) {
    return null;
  }
  const positions = new Map<ShardId, WatchPosition>();
  let last = -1;
  for (const part of parts) {
    const match = /^(\d{1,10})\.(\d{1,16})(?:-(\d{1,9}))?$/.exec(part);
    const [shard, index, events] = [match?.[1], match?.[2], match?.[3] ?? 0].map(Number);
    if (match === null || shard === undefined || index === undefined || events === undefined) {
      return null;
    }
    if (shard <= last || shard >= 2 ** 31 || !Number.isSafeInteger(index)) {
      return null;
    }
    last = shard;
    positions.set(makeShardId(shard), { index, events });
  }
  return positions;
}
