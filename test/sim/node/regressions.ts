/**
 * Seeds that have found a bug. After changes to the simulator, a seed may no longer lead to its
 * bug. So each bug has a separate test, whose name is in `test`.
 */
export const regressions: readonly {
  readonly seed: number;
  readonly what: string;
  readonly test: string;
}[] = [
  {
    seed: 161,
    what: "after a full disk interrupts a snapshot, the node stops using the store",
    test: "test/server/groups.test.ts",
  },
  {
    seed: 276,
    what: "a node does not keep asking a node that has left the shard",
    test: "test/server/groups.test.ts",
  },
  {
    seed: 401,
    what: "a founding continues after a node dies while it answers",
    test: "test/transport/transport-suite.ts",
  },
  {
    seed: 1274,
    what: "a shard can leave a node and come back within one turn",
    test: "test/server/groups.test.ts",
  },
  {
    seed: 1554,
    what: "a restarted node ignores answers to requests of its previous process",
    test: "test/server/groups.test.ts",
  },
  {
    seed: 20023,
    what: "a replica that leaves a group stays until the others know the new members",
    test: "test/raft/scripts/member-leaver-stays.txt",
  },
  {
    seed: 20214,
    what: "sending a snapshot ends when the receiving process dies",
    test: "test/transport/memory-network.test.ts",
  },
  {
    seed: 42326,
    what: "simulated time advances even for the shortest wait",
    test: "test/sim/node/node-sim.test.ts",
  },
  {
    seed: 50798,
    what: "a late snapshot does not replace the one that Raft is about to install",
    test: "test/multiraft/offer-snapshot.test.ts",
  },
  {
    seed: 3491,
    what: "a former leader reserves no key of a queue",
    test: "test/server/free-keys.test.ts",
  },
  {
    seed: 140,
    what: "a waiting take reports a claim with an unknown outcome",
    test: "test/server/take-requests.test.ts",
  },
];

/** Seeds that have found a bug in runs with `--odd`, in which one replica is changed on purpose. */
export const oddRegressions: typeof regressions = [
  {
    seed: 1010,
    what: "a lost message of a state comparison is asked for again in an idle group",
    test: "test/multiraft/state-comparison.test.ts",
  },
  {
    seed: 1040,
    what: "a leader whose state differs wakes its group before it leaves",
    test: "test/server/odd-replica.test.ts",
  },
];
