import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { restoreIncomplete } from "../../base/api/restores.ts";
import type { HolderRefusal } from "./protocol.ts";

/**
 * Why a step of a backup has failed: a holder's answer, `silent` if there was none, or `moving` if
 * the arcs of a shard differ from those in the map.
 */
export interface CutFailure {
  readonly reason: HolderRefusal["reason"] | "silent" | "moving";
  /** Null if the shard has no known leader. */
  readonly node: NodeId | null;
  readonly shard: ShardId | null;
}

const retryAfterMs = 5000;

/** The error of a backup whose holder has failed to read its state. */
export class Unreadable extends ServiceError {}

/** Returns the error of a backup that cannot go on, although a later one may succeed. */
export function backupFailed(detail: string): ServiceError {
  return new ServiceError("backup_failed", detail, { retryAfterMs });
}

/** Number of keys that the error of lost chunks names. */
const namedMax = 100;

/** Returns the error of a backup that has found large values without all their chunks. */
export function chunksLost(keys: readonly string[]): ServiceError {
  const names = keys.slice(0, namedMax).map((key) => JSON.stringify(key));
  const rest = keys.length - names.length;
  const more = rest > 0 ? ` and ${rest} more, which \`flotilla recover check\` lists` : "";
  return new ServiceError(
    "value_incomplete",
    `the large values of these keys have lost a part: ${names.join(", ")}${more}. Store them again, restore them with --prefix, or delete them`,
  );
}

/** Returns whether an error is that of `chunksLost`. */
export function isChunkLoss(error: unknown): boolean {
  return error instanceof ServiceError && error.code === "value_incomplete";
}

/** Returns the error of a backup that has given up after this failure. */
export function errorOf({ reason, node, shard }: CutFailure): ServiceError {
  const options = { retryAfterMs, ...(shard === null ? {} : { shard }) };
  const failed = (detail: string) => new ServiceError("backup_failed", detail, options);
  switch (reason) {
    case "not_leader":
      return new ServiceError(
        "no_leader",
        `shard ${shard} has no steady leader, and a backup needs all shards: see flotilla status`,
        options,
      );
    case "disk_full":
      return new ServiceError(
        "disk_full",
        `the disk of ${node} is so full that a backup could stop the node: free 100 MiB there, or stop that node if the others have a majority`,
        options,
      );
    case "restoring":
      return restoreIncomplete();
    case "late":
      return failed(
        `the cluster is too slow to pause the writes of all shards at one moment, last seen at shard ${shard} on ${node}: try again under less load`,
      );
    case "moving":
      return failed(
        `keys of shard ${shard} are between two shards: see flotilla jobs, and try again`,
      );
    case "other_namespaces":
      return failed("namespaces are being created, changed or deleted all the time: try again");
    case "busy":
      return failed(`${node} serves too many other backups: try again when they have ended`);
    case "forgotten":
      return failed(`${node} has restarted or was cut off during the backup: try again`);
    case "silent":
      return failed(`${node} has stopped answering during the backup: try again`);
    case "unreadable":
      return new Unreadable(
        "backup_failed",
        `${node} cannot read its replica of shard ${shard}: see its log, and try again. An intact replica takes over the shard. If there is none, flotilla status names the next step; see docs/damaged-disks.md`,
        options,
      );
  }
}
