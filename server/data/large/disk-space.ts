import type { NodeId } from "../../../cluster/types.ts";
import { spaceLimits } from "../../../storage/directory/disk-space.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { LoadByNode } from "../../routing/node-loads.ts";
import type { RoutingTable } from "../../routing/retry-loop.ts";

/** Nodes measure their disks at about this interval. */
const retryAfterMs = 10_000;

/**
 * Throws if a value of this size would leave most voters of a shard on nearly full disks. Its
 * upload would fail then, and so would the writes of all other clients. A node that does not tell
 * its free space counts as having enough.
 */
export function checkDiskSpace(bytes: number, loads: LoadByNode, table: RoutingTable): void {
  const rooms = capacitiesOf(sharesOf(table), loads, bytes).filter((it) => it.needed > it.usable);
  const lacks = new Map(rooms.flatMap((room) => room.nodes.map((node) => [node, room] as const)));
  for (const shard of table.shards) {
    const voters = table.voters.get(shard) ?? [];
    const short = voters.flatMap((node) => lacks.get(node) ?? []);
    const [room] = short;
    if (room !== undefined && 2 * short.length >= voters.length) {
      const lack = `this value needs about ${inMiB(room.needed)} on ${room.name}, which can use ${inMiB(room.usable)} of its disk`;
      const detail = `${lack}; nothing was done: delete keys, or give the nodes more space`;
      throw new ServiceError("disk_full", detail, { shard, retryAfterMs });
    }
  }
}

/** The space on one disk, in bytes. */
export interface DiskCapacity {
  readonly nodes: readonly NodeId[];
  /** The names of the nodes on this disk, for an error message. */
  readonly name: string;
  /** The space that the nodes need together. */
  readonly needed: number;
  /** The space that they can fill until the disk is nearly full. */
  readonly usable: number;
}

/**
 * Adds up the needs of nodes for each disk. `needs` counts in units of `unitBytes`. Skips a node
 * that does not tell its free space.
 */
export function capacitiesOf(
  needs: ReadonlyMap<NodeId, number>,
  loads: LoadByNode,
  unitBytes = 1,
): readonly DiskCapacity[] {
  const known = [...needs.keys()].filter((node) => loads.get(node)?.disk);
  const disks = Map.groupBy(known, (node) => loads.get(node)?.diskId ?? node);
  const usableOf = (node: NodeId): number => {
    const disk = loads.get(node)?.disk;
    return disk ? Math.max(0, disk.freeBytes - spaceLimits(disk.sizeBytes).lowBytes) : Infinity;
  };
  return [...disks.values()].map((nodes) => ({
    nodes,
    name: `${nodes[0]}${nodes.length > 1 ? ` (with ${nodes.slice(1).join(", ")} on its disk)` : ""}`,
    needed: unitBytes * nodes.reduce((sum, node) => sum + (needs.get(node) ?? 0), 0),
    usable: Math.min(...nodes.map(usableOf)),
  }));
}

/** Returns the fraction of all keys and chunks that each node stores. */
export function sharesOf({ ring, members }: RoutingTable): ReadonlyMap<NodeId, number> {
  const shares = new Map<NodeId, number>();
  for (const [shard, share] of ring.shares()) {
    for (const node of members.get(shard) ?? []) {
      shares.set(node, (shares.get(node) ?? 0) + share);
    }
  }
  return shares;
}

/** Returns a size for a message. */
export function inMiB(bytes: number): string {
  return `${(bytes / 2 ** 20).toFixed(1)} MiB`;
}
