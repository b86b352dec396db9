import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../cluster/types.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { JointCommand } from "../../server/data/keyspace/joint-command.ts";
import { LeaderTable } from "../../server/routing/leader-table.ts";
import { Majorities } from "../../server/routing/majorities.ts";
import { HotKeys } from "../../server/telemetry/hot-keys.ts";
import { Metrics } from "../../server/telemetry/metrics.ts";
import { WorkMetrics } from "../../server/telemetry/work-metrics.ts";
import { limits } from "../support/limits.ts";
import { make } from "../support/shard-harness.ts";
import { LoneGroups, n1, votersOf } from "./lone-groups.ts";
import { clock, contextOf, forwarderTo, majorityOptions, routerOf } from "./lone-router.ts";

test("each write that a full disk refuses counts as one operation, also in a batch", async () => {
  const metrics = new Metrics();
  const router = routerOf(
    await LoneGroups.open(ShardId(9), votersOf(n1)),
    new LeaderTable(systemTimers, clock),
    forwarderTo(() => assert.fail("a refused write was sent")),
    undefined,
    {
      majorities: new Majorities({ ...majorityOptions, isDiskLow: () => true }),
      work: new WorkMetrics(metrics, new HotKeys({ clock, random: () => 0 })),
    },
  );
  const refused = (to: Pick<JointCommand, "execute">, key: string) =>
    assert.rejects(
      to.execute(Buffer.from(key), make.put(key, "v"), contextOf(limits.stepMs), null),
      { code: "disk_full" },
    );
  const counts = async () => (await metrics.render()).match(/^flotilla_operations_total.*/gm);

  await refused(router, "a");
  assert.deepEqual(await counts(), ['flotilla_operations_total{op="put",result="disk_full"} 1']);

  const batch = new JointCommand(router);
  const writes = [refused(batch, "b"), refused(batch, "c")];
  batch.send();
  await Promise.all(writes);
  assert.deepEqual(await counts(), ['flotilla_operations_total{op="put",result="disk_full"} 3']);
});
