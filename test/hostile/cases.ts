import { earlyAppends, grownValues, pipelinedAppends } from "./cases/appends.ts";
import { compressedBodies } from "./cases/compressed-bodies.ts";
import { connectionChurn } from "./cases/connection-churn.ts";
import { deepJson } from "./cases/deep-json.ts";
import { endlessHeads, parkedHeads } from "./cases/endless-heads.ts";
import { etcdCases } from "./cases/etcd-ports.ts";
import { falsePeers } from "./cases/false-peers.ts";
import { hugeScans } from "./cases/huge-scans.ts";
import { groupChanges, hugeTransactions } from "./cases/huge-transactions.ts";
import { largePuts } from "./cases/large-puts.ts";
import { largeReads } from "./cases/large-reads.ts";
import { listPages, listsAmongReads } from "./cases/list-pages.ts";
import { lockQueue } from "./cases/lock-queue.ts";
import { longPolls, shortStreams } from "./cases/long-polls.ts";
import { costlyFilters, manyQueues } from "./cases/long-prefixes.ts";
import { manyConnections } from "./cases/many-connections.ts";
import { manyUploads } from "./cases/many-uploads.ts";
import { missingRoutes } from "./cases/missing-routes.ts";
import { queueTakers } from "./cases/queue-takers.ts";
import { slowBodies } from "./cases/slow-bodies.ts";
import { resumedWatches, slowWatchers, unreadSharedWatches } from "./cases/slow-watchers.ts";
import { expiringValues, smallValues } from "./cases/small-values.ts";
import { touchedValues } from "./cases/touched-values.ts";
import { unfinishedBatches } from "./cases/unfinished-batches.ts";
import { escapedAnswers, lockLists, lockReads } from "./cases/grown-answers.ts";
import { unreadAnswers } from "./cases/unread-answers.ts";
import { unreadPages } from "./cases/unread-pages.ts";
import { unreadScans, unreadStates } from "./cases/unread-streams.ts";
import type { HostileCase } from "./hostile-case.ts";

/** All cases. To add a case, write its file in `cases/` and add it to this list. */
export const hostileCases: readonly HostileCase[] = [
  unreadAnswers,
  touchedValues,
  lockQueue,
  unfinishedBatches,
  listPages,
  listsAmongReads,
  largePuts,
  manyUploads,
  falsePeers,
  grownValues,
  pipelinedAppends,
  earlyAppends,
  largeReads,
  slowBodies,
  slowWatchers,
  resumedWatches,
  unreadSharedWatches,
  unreadStates,
  unreadScans,
  unreadPages,
  escapedAnswers,
  lockLists,
  lockReads,
  hugeScans,
  hugeTransactions,
  groupChanges,
  smallValues,
  expiringValues,
  longPolls,
  shortStreams,
  costlyFilters,
  manyQueues,
  queueTakers,
  manyConnections,
  endlessHeads,
  parkedHeads,
  compressedBodies,
  deepJson,
  missingRoutes,
  connectionChurn,
  ...etcdCases,
];

/** Returns the case with this name. Throws if there is none. */
export function caseNamed(name: string): HostileCase {
  const found = hostileCases.find((each) => each.name === name);
  if (found === undefined) {
    throw new Error(
      `there is no case "${name}"; there are: ${hostileCases.map((each) => each.name).join(", ")}`,
    );
  }
  return found;
}
