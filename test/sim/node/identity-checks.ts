import type { Hello } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { mapOf } from "../../../server/node/membership/founding.ts";
import type { Identity } from "../../../storage/directory/identity-file.ts";
import { check } from "../violation.ts";
import type { Machine } from "./machine.ts";

/** Checks that no two processes belong to different clusters. */
export function checkOneCluster(machines: readonly Machine[]): void {
  const ids = machines.flatMap(({ process }) => process?.node.member.hello().clusterId ?? []);
  check(
    new Set(ids).size <= 1,
    "one-cluster",
    () => `nodes belong to different clusters: ${ids.join()}`,
  );
}

/**
 * Checks that a node was right to accept a peer. The cluster map must record the peer's data
 * directory, unless the peer knows a newer map.
 */
export function checkAccepted({ meta, member }: ClusterNode, peer: Hello): void {
  const { map } = meta;
  const record = map?.nodes.find(({ id }) => id === peer.nodeId);
  check(
    map === null ||
      record === undefined ||
      record.instanceId === peer.instanceId ||
      peer.recordedEpoch > map.epoch,
    "one-instance",
    () =>
      `${member.hello().nodeId} accepts ${peer.instanceId}, but ${peer.nodeId} is ${record?.instanceId}`,
  );
}

/** Checks that a cluster exists only after all its nodes have accepted it. */
export class FoundingCheck {
  #isFounded = false;

  /** Must be called when a node has changed its identity file. */
  written({ clusterId, founders }: Identity, machines: readonly Machine[]): void {
    if (clusterId === null || this.#isFounded) {
      return;
    }
    this.#isFounded = true;
    for (const { id, disk } of machines) {
      const { instanceId, accepted } = disk.identity ?? {};
      // Do not check machines that have lost their directory after they had accepted the cluster.
      // They have a new instance id.
      const hasAccepted = accepted && mapOf(accepted)?.clusterId === clusterId;
      check(founders.get(id) !== instanceId || Boolean(hasAccepted), "founded-by-all", () => {
        return `${clusterId} exists, but ${id} has not accepted it`;
      });
    }
  }
}
