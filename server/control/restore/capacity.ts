import { deadlineBytes } from "../../../storage/machine/deadlines/deadlines.ts";
import { clusterRefuses } from "../../base/api/errors.ts";
import type { RestoreSize } from "../../base/api/restores.ts";
import { inMiB, capacitiesOf, sharesOf } from "../../data/large/disk-space.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { LoadByNode } from "../../routing/node-loads.ts";
import type { RoutingTable } from "../../routing/retry-loop.ts";

const otherwise = "Nothing was changed. If this estimate is too high, add --skip-size-check";

/** Asks the nodes for their free space, and applies `checkCapacity`. */
export async function checkCapacityOf(core: NodeCore, size: RestoreSize): Promise<void> {
  checkCapacity(size, core.router.table, await core.loads.all(), core.env.config.deadlineBytesMax);
}

/**
 * Throws if a node lacks the disk space, or the memory for TTL groups, for its part of a backup.
 * Assumes that the keys spread evenly over the ring. Skips the disk of a node that does not answer.
 */
export function checkCapacity(
  size: RestoreSize,
  table: RoutingTable,
  loads: LoadByNode,
  deadlineBytesMax: number,
): void {
  const allDeadlineBytes = size.deadlines * deadlineBytes + size.deadlineKeyBytes;
  const shares = sharesOf(table);
  for (const { name, needed, usable } of capacitiesOf(shares, loads, size.diskBytes)) {
    if (needed > usable) {
      const lack = `node ${name} needs about ${inMiB(needed)} of disk space for this backup, and can use ${inMiB(usable)}`;
      throw clusterRefuses(`${lack}: give it a larger disk. ${otherwise}`);
    }
  }
  for (const [node, share] of shares) {
    if (share * allDeadlineBytes > deadlineBytesMax) {
      const lack = `node ${node} needs about ${inMiB(share * allDeadlineBytes)} of memory for the TTL groups in this backup, and may use ${inMiB(deadlineBytesMax)}`;
      const remedy = "start the nodes with a higher --memory-budget";
      throw clusterRefuses(`${lack}: ${remedy}. ${otherwise}`);
    }
  }
}
