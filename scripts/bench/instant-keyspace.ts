import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { ShardId } from "../../cluster/types.ts";
import type { AccessControl } from "../../server/base/access/access-control.ts";
import { AuditLog } from "../../server/base/access/audit-log.ts";
import { Budget } from "../../server/base/budget/budget.ts";
import { defaultConfig } from "../../server/base/config/config.ts";
import { Keyspace } from "../../server/data/keyspace/keyspace.ts";
import { QueueService } from "../../server/data/queues/queues.ts";
import { StreamRelay } from "../../server/data/watch/relay.ts";
import type { Router } from "../../server/routing/router.ts";
import { systemTimers as timers } from "../../server/base/runtime/timers.ts";

/** Stands for a part of a node that a benchmark does not call. */
export function unused(): never {
  throw new Error("this benchmark only reads and writes keys");
}

/** Returns a keyspace without a cluster, whose shards answer with the given functions. */
export function instantKeyspace(access: AccessControl, answers: Pick<Router, "execute" | "query">) {
  const config = defaultConfig();
  const audit = new AuditLog({ output: null, withData: false, onDenied: () => {}, timers });
  const budget = new Budget(config);
  const keyspace = new Keyspace({
    router: {
      featureLevel: newestFeatureLevel,
      lastMove: 0,
      pauseForMove: unused,
      ...answers,
      hasTable: true,
      shardOf: () => ShardId(1),
      shardsOf: unused,
      localPosition: unused,
      queryShard: unused,
      executeShard: unused,
    },
    coordinate: () => null,
    large: () => ({ upload: unused, stage: unused, check: unused, download: unused }),
    known: Promise.resolve(),
    watches: { watch: unused },
    relay: new StreamRelay({ isReachable: unused, ask: unused }),
    locks: { acquire: unused },
    clusterId: () => "c1a5".repeat(8),
    ids: { issuer: [0, 0, 0], isUndone: () => false },
    restore: () => null,
    access,
    audit,
    budget,
    limits: config,
    leaderAddress: () => null,
    onRefused: () => {},
    clock: () => performance.now(),
    timers,
  });
  const queues = new QueueService({ keyspace, takes: { take: unused } });
  return { keyspace, queues, access, audit, budget, config };
}
