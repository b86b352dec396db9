import { haltManual, haltText } from "../halt.ts";
import type { FindingText } from "./advice.ts";
import type { HaltedReplica } from "./evidence.ts";
import { contentOf } from "./format.ts";
import type { FindingRule } from "./rule.ts";
import type { Situation } from "./situation.ts";

/** The findings about exceptions in log entries, and in the periodic work of a shard. */
export const haltRules = {
  shard_halted: {
    level: "outage",
    meaning: "A log entry has thrown an exception on all voters of a shard",
    alert: "FlotillaReplicaHalted",
    find: (situation) =>
      haltsOf(situation)
        .filter(({ haltsShard }) => haltsShard)
        .map((halt): FindingText => {
          // A shard that a reconfiguration still fills is not among those in use.
          const shard = situation.state.shards.find(({ id }) => id === halt.shard);
          return [
            `${contentOf([shard ?? { id: halt.shard }])} cannot be used, because shard ${halt.shard} has halted at ${haltText(halt)}.`,
            `This is a bug in Flotilla. Install a release without it, or run \`flotilla recover plan\`: see ${haltManual}.`,
          ];
        }),
  },
  replica_halted: {
    level: "problem",
    meaning: "A log entry has thrown an exception on some replicas of a shard",
    alert: "FlotillaReplicaHalted",
    find: (situation) =>
      haltsOf(situation)
        .filter(
          (halt) => !haltsOf(situation).some((it) => it.haltsShard && it.shard === halt.shard),
        )
        .map((halt): FindingText => [
          `The replica of shard ${halt.shard} on ${halt.nodeId} has halted at ${haltText(halt)}.`,
          `This is a bug in Flotilla. A replica that has applied the entry replaces this one by itself. \`flotilla status --wait healthy\` waits for that.`,
        ]),
  },
  periodic_work_failing: {
    level: "problem",
    meaning: "The leader of a shard meets an exception when it looks for due expirations",
    alert: "FlotillaPeriodicWorkFailing",
    find: ({ facts }) =>
      [...facts].flatMap(([nodeId, { dueFailures = [] }]) =>
        dueFailures.map(({ shard, error }): FindingText => [
          `The periodic work of shard ${shard} throws a ${error} on ${nodeId}, so some keys, locks or delays may not end.`,
          `This is a bug in Flotilla. Reads and writes go on. Report it with the \`stack\` in the log of ${nodeId}, and install a release without it.`,
        ]),
      ),
  },
} as const satisfies Readonly<Record<string, FindingRule>>;

function haltsOf({ facts }: Situation): readonly (HaltedReplica & { readonly nodeId: string })[] {
  return [...facts].flatMap(([nodeId, { haltedReplicas = [] }]) =>
    haltedReplicas.map((halt) => ({ ...halt, nodeId })),
  );
}
