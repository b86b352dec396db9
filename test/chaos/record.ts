import { readFileSync, writeFileSync } from "node:fs";
import type { KvInput, KvOutput } from "../checkers/kv-model.ts";
import type { Operation } from "../checkers/linearizability.ts";
import type { FencedWrite, Grant, LostWait } from "../checkers/locks.ts";
import type { JobEvent } from "../checkers/queues.ts";
import type { MortalKey } from "../checkers/ttl.ts";
import type { WatchStream } from "../checkers/watch-streams.ts";
import type { History } from "../workload/history.ts";
import type { Plan } from "./plan.ts";

/** An operation on a key, as the linearizability check uses it. */
export type RecordedOperation = Operation<KvInput, KvOutput> & { readonly key: string };

/** State of one replica, as its node has reported it. */
export interface Sighting {
  readonly node: string;
  readonly shard: number;
  readonly term: number;
  readonly isLeader: boolean;
  readonly appliedIndex: number;
  readonly digest: string;
}

/** Memory and open files of one node's process. */
export interface Footprint {
  readonly node: string;
  /** Resident memory of the process, without mapped files. */
  readonly ownMiB: number;
  readonly openFiles: number;
}

/** Measurements of one run. */
export interface Figures {
  readonly done: number;
  readonly failed: number;
  readonly unknown: number;
  /** Number of operations per second before the first fault. */
  readonly calmRate: number;
  /** Longest time in which one shard acknowledged no write. */
  readonly longestOutageMs: number;
  /**
   * Time between the end of the last fault and the moment when every shard had accepted a write.
   */
  readonly healedMs: number;
  /** Longest pause of the test program itself. All measured times may be wrong by this much. */
  readonly runnerStallMs: number;
  readonly faults: number;
  /**
   * Resources of the nodes under load, before the first fault and some time after the last fault.
   * Empty on systems without /proc.
   */
  readonly footprints: {
    readonly before: readonly Footprint[];
    readonly after: readonly Footprint[];
  };
}

/** The observations of clients, watchers and the observer. */
export interface Observations {
  readonly operations: readonly RecordedOperation[];
  readonly grants: readonly Grant[];
  readonly fencedWrites: readonly FencedWrite[];
  readonly lostWaits: readonly LostWait[];
  readonly mortals: readonly MortalKey[];
  readonly jobs: readonly JobEvent[];
  readonly streams: readonly WatchStream[];
  readonly sightings: readonly Sighting[];
}

/** All observations of a run, with those of the test program. They suffice to repeat all checks. */
export interface RunRecord extends Observations {
  readonly plan: Plan;
  readonly figures: Figures;
  /** Faults and other actions of the test program. `atMs` counts from the start of the run. */
  readonly deeds: readonly { readonly atMs: number; readonly what: string }[];
  /**
   * Events that must never happen, such as an undocumented error, a process that stops by itself,
   * or a shard that does not recover.
   */
  readonly surprises: readonly { readonly what: string }[];
  /** Wrong answers about the stored keys, which are in no history. */
  readonly wrongStored: readonly { readonly what: string }[];
}

/** Returns the part of a record that comes from the history of the clients. */
export function recordedHistory(history: History): Omit<Observations, "streams" | "sightings"> {
  const operations = history.keys.flatMap((key) =>
    history.of(key).map((operation) => ({ key, ...operation })),
  );
  const { grants, fencedWrites, lostWaits, mortals, jobs } = history;
  return { operations, grants, fencedWrites, lostWaits, mortals, jobs };
}

/**
 * Writes a record to a file, as lines of JSON. The first line has the plan and the measurements,
 * and each further line has one observation.
 */
export function writeRecord(file: string, record: RunRecord): void {
  const { plan, figures, ...lists } = record;
  const lines = [JSON.stringify({ plan, figures })];
  for (const [of, list] of Object.entries(lists)) {
    for (const item of list) {
      lines.push(JSON.stringify({ of, ...item }));
    }
  }
  writeFileSync(file, `${lines.join("\n")}\n`);
}

/** Reads a record that `writeRecord` has written. */
export function readRecord(file: string): RunRecord {
  const [head = "{}", ...lines] = readFileSync(file, "utf8").trimEnd().split("\n");
  const lists: Record<string, object[]> = {
    operations: [],
    grants: [],
    fencedWrites: [],
    lostWaits: [],
    mortals: [],
    jobs: [],
    streams: [],
    sightings: [],
    deeds: [],
    surprises: [],
    wrongStored: [],
  };
  for (const line of lines) {
    const { of, ...item } = JSON.parse(line) as { of: string };
    lists[of]?.push(item);
  }
  return { ...JSON.parse(head), ...lists } as RunRecord;
}
