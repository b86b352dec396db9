import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../cluster/types.ts";
import { Observation, type ObservationOptions } from "../../server/telemetry/observation.ts";
import { LoneGroups, n1, n2, votersOf } from "../server/lone-groups.ts";

test("a silent node is shown as not connected after 1.5 s, although its connection is open", async () => {
  const lone = await LoneGroups.open(ShardId(1), votersOf(n1, n2));
  const { multiRaft } = lone.groups;
  const observation = new Observation({
    config: { nodeId: n1 },
    multiRaft,
    clock: () => lone.nowMs,
    meta: {
      newestMap: { nodes: [{ id: n2, instanceId: "i2" }], shards: [] },
      reconfigurations: [],
    },
    detector: { suspicion: () => 0 },
    isOldCopy: () => false,
    degradation: { isUnstable: () => false },
    transport: { status: () => new Map() },
  } as unknown as ObservationOptions);
  multiRaft.inbox.onPeerConnected(n2);
  observation.heard(n2, null);
  await lone.tick(29);
  lone.nowMs = 1499;
  assert.equal(observation.cluster().nodes[0]?.isConnected, true);
  lone.nowMs = 1500;
  assert.equal(observation.cluster().nodes[0]?.isConnected, false);
  assert.equal(multiRaft.peers.isConnected(n2), true);
});
