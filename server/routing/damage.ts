import type { ShardId } from "../../cluster/types.ts";
import type { KeyRange } from "../../storage/disk/database.ts";
import { recordKind, statePrefixBytes, userKeysTable } from "../../storage/disk/keys.ts";
import type { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import { ServiceError } from "../base/api/errors.ts";

/** Keys of one shard that cannot be read. `end` is the first key after them, or null. */
export interface DamagedKeys {
  readonly shard: ShardId;
  readonly start: Uint8Array;
  readonly end: Uint8Array | null;
}

const advice = "save the intact keys with `flotilla backup`; see docs/damaged-disks.md";

/** The error of a read that needs damaged rows which no other replica can supply. */
export class KeysLost extends ServiceError {
  /** Null if the damaged rows are not those of keys. */
  readonly keys: DamagedKeys | null;

  constructor(shard: ShardId, cause: DamagedRead) {
    const detail = `the request needs rows of shard ${shard} that are damaged on the disk: ${advice}`;
    super("damaged", detail, { shard, cause });
    this.keys = keysIn(shard, cause.range);
  }
}

/** The error of a request to a shard of which no replica is known to have the right rows. */
export class WrongRows extends ServiceError {
  constructor(shard: ShardId) {
    const detail = `the rows of shard ${shard} are not what was written, so it serves only stale reads until a node has --accept-wrong-rows: see \`flotilla status\` and docs/damaged-disks.md#wrong-rows`;
    super("damaged", detail, { shard });
  }
}

/** Returns the error of a write to the only copy of a shard on a damaged disk. */
export function writeRefused(shard: ShardId): ServiceError {
  const detail = `the only copy of shard ${shard} is on a damaged disk, so it takes no writes: ${advice}`;
  return new ServiceError("damaged", detail, { shard });
}

/** Converts a range of the database, which may begin or end in another shard or table. */
function keysIn(shard: ShardId, { gte, lt }: KeyRange): DamagedKeys | null {
  const sideOf = (key: Uint8Array): number => {
    const bytes = Buffer.concat([key], statePrefixBytes + 1);
    const tableSide = (bytes[statePrefixBytes] ?? 0) - userKeysTable;
    return bytes.readUInt8(0) - recordKind.state || bytes.readUInt32BE(1) - shard || tableSide;
  };
  const from = sideOf(gte);
  const to = sideOf(lt);
  if (from > 0 || to < 0) {
    return null;
  }
  const start = from < 0 ? new Uint8Array(0) : gte.subarray(statePrefixBytes + 1);
  return { shard, start, end: to > 0 ? null : lt.subarray(statePrefixBytes + 1) };
}
