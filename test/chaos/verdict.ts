import { checkAppliedOnce } from "../checkers/applied-once.ts";
import { kvModel, type KvOutput } from "../checkers/kv-model.ts";
import { checkLinearizable } from "../checkers/linearizability.ts";
import { checkLocks } from "../checkers/locks.ts";
import { checkQueues } from "../checkers/queues.ts";
import { checkMortals } from "../checkers/ttl.ts";
import {
  type AcknowledgedChange,
  changesOf,
  checkWatchStreams,
} from "../checkers/watch-streams.ts";
import { pairOf } from "../workload/client.ts";
import { soakSecondsMin } from "./plan.ts";
import type { Observations, RunRecord } from "./record.ts";

/** The result of all checks. */
export interface Verdict {
  /** All violations, each with the name of its check. */
  readonly violations: readonly string[];
  /** Number of keys whose history was too complex to check. */
  readonly undecided: number;
  /** Reason why the run proves nothing, or null. */
  readonly void: string | null;
}

/**
 * Minimum number of operations per second. A run with fewer operations does not test a cluster
 * under load.
 */
const calmRateMin = 100;
const unknownShareMax = 0.2;
const runnerStallMsMax = 2000;

const growthMax = 1.2;

/**
 * Maximum number of steps for checking the history of one key. It is high, because a run has few
 * keys, and every history should be decided.
 */
const stepsMax = 2_000_000;

/** Checks the record of a run. */
export function judge(record: RunRecord): Verdict {
  const { violations, undecided } = judgeObservations(record);
  const found = {
    stored: record.wrongStored.map(({ what }) => what),
    footprint: checkFootprints(record),
    // If this program was paused, the nodes may have been paused, too. Surprises, such as slow
    // answers, then prove nothing and are ignored. The other checks remain, because wrong answers
    // are still violations.
    surprise: isHeldUp(record) ? [] : record.surprises.map(({ what }) => what),
  };
  return { violations: [...violations, ...named(found)], undecided, void: voidReason(record) };
}

/** Checks what clients, watchers and the observer have seen. */
export function judgeObservations(seen: Observations): Omit<Verdict, "void"> {
  const { grants, fencedWrites, lostWaits, mortals, jobs, streams } = seen;
  const { violations, undecided } = checkKeys(seen);
  const found = {
    linearizable: violations,
    locks: checkLocks(grants, fencedWrites, lostWaits),
    ttl: checkMortals(mortals, 0),
    queues: checkQueues(jobs, 0),
    watches: checkWatchStreams(streams, acknowledgedChanges(seen)),
    "applied-once": checkAppliedOnce(streams.flatMap(changesOf).flatMap(valueOf)),
    replicas: checkReplicas(seen),
  };
  return { violations: named(found), undecided };
}

function named(found: Readonly<Record<string, readonly string[]>>): readonly string[] {
  return Object.entries(found).flatMap(([promise, wrong]) =>
    wrong.map((what) => `${promise}: ${what}`),
  );
}

function checkKeys({ operations }: Observations): { violations: string[]; undecided: number } {
  const violations: string[] = [];
  let undecided = 0;
  for (const [key, each] of Map.groupBy(operations, (operation) => operation.key)) {
    const verdict = checkLinearizable(kvModel, each, stepsMax);
    undecided += verdict === "undecided" ? 1 : 0;
    if (verdict === "violation") {
      violations.push(`nothing explains the ${each.length} operations on ${key}`);
    }
  }
  return { violations, undecided };
}

/**
 * Checks that replicas with the same applied index have the same digest, and that each term has
 * only one leader. A recovery begins a new era of terms, which can use an index again.
 */
function checkReplicas({ sightings }: Observations): readonly string[] {
  const wrong = new Set<string>();
  const digests = new Map<string, string>();
  const leaders = new Map<string, string>();
  const compare = (known: Map<string, string>, place: string, value: string): void => {
    const before = known.get(place) ?? value;
    known.set(place, before);
    if (before !== value) {
      wrong.add(`${place} is ${before} and ${value}`);
    }
  };
  for (const { node, shard, term, isLeader, appliedIndex, digest } of sightings) {
    const era = Math.floor(term / 2 ** 32);
    compare(digests, `the digest of shard ${shard} at ${appliedIndex} of era ${era}`, digest);
    if (isLeader) {
      compare(leaders, `the leader of shard ${shard} in term ${term}`, node);
    }
  }
  return [...wrong];
}

/**
 * Checks that no process has much more memory or open files than before the first fault. Skips runs
 * shorter than `soakSecondsMin`, because they do not start with full caches.
 */
function checkFootprints({ plan, figures }: RunRecord): readonly string[] {
  if (plan.seconds < soakSecondsMin) {
    return [];
  }
  const { before, after } = figures.footprints;
  return after.flatMap(({ node, ownMiB, openFiles }) => {
    const first = before.find((footprint) => footprint.node === node);
    const rows = [
      { what: "MiB", now: ownMiB, then: first?.ownMiB ?? Infinity },
      { what: "open files", now: openFiles, then: first?.openFiles ?? Infinity },
    ];
    return rows
      .filter(({ now, then }) => now > then * growthMax)
      .map(
        ({ what, now, then }) =>
          `${node} holds ${Math.round(now)} ${what}, ${Math.round(then)} before`,
      );
  });
}

/** Returns the key and revision of each acknowledged change. */
function acknowledgedChanges(record: Observations): readonly AcknowledgedChange[] {
  const { operations, fencedWrites } = record;
  const writes = operations.flatMap(({ key, output }) => {
    const revision = output === null ? null : revisionOf(output);
    const place = /^\{(.*)\}$/.exec(key)?.[1];
    const keys = place === undefined ? [key] : Object.values<string>({ ...pairOf(place) });
    return revision === null ? [] : keys.map((each) => ({ key: each, revision }));
  });
  const fenced = fencedWrites.map(({ lock, revision }) => ({
    key: lock.replace(/lock$/, "data"),
    revision,
  }));
  return [...writes, ...fenced];
}

function revisionOf(output: KvOutput): number | null {
  switch (output.type) {
    case "written":
      return output.revision;
    case "deleted":
      return output.deleted ? output.revision : null;
    case "got":
    case "condition_failed":
      return null;
  }
}

function valueOf({ key, revision, data }: { key: string; revision: number; data: string }) {
  const { value } = JSON.parse(data) as { value?: string };
  return value === undefined ? [] : [{ key, revision, value }];
}

function isHeldUp({ figures }: RunRecord): boolean {
  return figures.runnerStallMs > runnerStallMsMax;
}

function voidReason(record: RunRecord): string | null {
  const { done, failed, unknown, calmRate, runnerStallMs } = record.figures;
  if (isHeldUp(record)) {
    return `the runner itself was held up for ${Math.round(runnerStallMs)} ms`;
  }
  if (calmRate < calmRateMin) {
    return `${Math.round(calmRate)} operations per second before faults, of ${calmRateMin}`;
  }
  const share = unknown / Math.max(1, done + failed + unknown);
  return share > unknownShareMax ? `${Math.round(share * 100)} % are unknown` : null;
}
