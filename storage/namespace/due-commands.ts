import type { DueScope } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { NamespaceTables } from "./key-requests.ts";
import type { NamespaceCommand } from "./messages.ts";
import { hasSweep } from "./sweep.ts";

/** The clock and the settings that `NamespaceDueCommands` follows. */
export interface NamespaceDueOptions {
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
  /** Returns `NamespaceRecord.historyMs`, or 0 while it is not known. */
  readonly historyMs: () => number;
}

/** A revision, and the time at which it was reached. */
interface Sample {
  readonly atMs: number;
  readonly revision: number;
}

/** Time after which a command is proposed again if it was not applied. */
const reofferMs = 2000;
/** Time between a compaction and its sweep, in which reads that have begun can end. */
const sweepDelayMs = 1000;
/** Number of leases and keys after which one call of `due` ends no further lease. */
const writesMax = { prompt: 16, all: 128 };
/** That number for a tick during a backlog. */
const keepUpWritesMax = 512;
/** Number of samples of the revision within the age of the history. */
const samplesPerHistory = 10;

/** A command that does nothing, because no lease has this id. */
export const idle: NamespaceCommand = { type: "renew", id: 0n };

/** Finds the commands that the leader of a namespace proposes by itself. */
export class NamespaceDueCommands {
  /** Whether `due` may have left leases that it ends only with the scope `all`. */
  hasBacklog = false;
  readonly #tables: NamespaceTables;
  readonly #options: NamespaceDueOptions;
  /** Every replica takes samples, so that a change of the leader does not delay compactions. */
  readonly #samples: Sample[] = [];
  /** A compacted revision that waits for its sweep. */
  #compaction: Sample = { atMs: 0, revision: 0 };
  #offered = { atMs: -Infinity, index: -1 };
  /** The lowest number of leases since the backlog has begun. */
  #leasesMin = Infinity;

  constructor(tables: NamespaceTables, options: NamespaceDueOptions) {
    this.#tables = tables;
    this.#options = options;
  }

  /** Records a sample. Returns the revision that the namespace had `historyMs` ago, or -1. */
  sample(): number {
    const historyMs = this.#options.historyMs();
    const samples = this.#samples;
    if (historyMs === 0) {
      return -1;
    }
    const atMs = this.#options.clock();
    if (atMs - (samples.at(-1)?.atMs ?? -Infinity) >= historyMs / samplesPerHistory) {
      // The compaction of a skip would end watches that resume there, and have missed nothing.
      samples.push({ atMs, revision: this.#tables.history.revisionBeforeSkips });
    }
    const isOld = (sample?: Sample): boolean => atMs - (sample?.atMs ?? atMs) >= historyMs;
    while (isOld(samples[1])) {
      samples.shift();
    }
    return isOld(samples[0]) ? (samples[0]?.revision ?? -1) : -1;
  }

  /** Returns at most `limit` commands. `index` is that of the last applied entry. */
  due(limit: number, index: number, scope: DueScope): readonly NamespaceCommand[] {
    const nowMs = this.#options.clock();
    const mayOffer = index !== this.#offered.index || nowMs - this.#offered.atMs >= reofferMs;
    // Any entry continues a long deletion, which would refuse the other commands.
    const isDeleting = this.#tables.deletion.remainder !== null;
    const commands = !mayOffer ? [] : isDeleting ? [idle] : this.#forHistory(nowMs);
    if (commands.length > 0) {
      this.#offered = { atMs: nowMs, index };
    }
    const expirations = isDeleting ? [] : this.#expirations(limit - commands.length, scope);
    return [...commands, ...expirations].slice(0, limit);
  }

  #forHistory(nowMs: number): readonly NamespaceCommand[] {
    const { counters } = this.#tables.history;
    const commands: NamespaceCommand[] = [];
    const revision = this.sample();
    if (revision > Math.max(1, counters.compacted)) {
      commands.push({ type: "compact", revision });
    }
    if (this.#compaction.revision <= counters.swept) {
      this.#compaction = { atMs: nowMs, revision: counters.compacted };
    }
    const upTo = nowMs - this.#compaction.atMs >= sweepDelayMs ? this.#compaction.revision : 0;
    if (upTo > counters.swept || hasSweep(counters)) {
      commands.push({ type: "sweep", upTo });
    }
    return commands;
  }

  #expirations(limit: number, scope: DueScope): readonly NamespaceCommand[] {
    const { history, leases } = this.#tables;
    const commands: NamespaceCommand[] = [];
    const count = history.counters.leases;
    this.#leasesMin = this.hasBacklog ? Math.min(this.#leasesMin, count) : count;
    // A tick ends as many leases as were granted, so that a backlog does not grow with them.
    const isKeepingUp = scope === "prompt" && this.hasBacklog;
    const leasesMax = isKeepingUp ? Math.min(limit, count - this.#leasesMin) : limit;
    if (leasesMax <= 0) {
      return [];
    }
    let writesLeft = isKeepingUp ? keepUpWritesMax : writesMax[scope];
    this.hasBacklog = false;
    for (const { id, index } of leases.takeEnded()) {
      commands.push({ type: "expire", id, index });
      writesLeft -= 1 + history.countOfLease(id);
      if (commands.length >= leasesMax || writesLeft <= 0) {
        this.hasBacklog = true;
        break;
      }
    }
    return commands;
  }
}
