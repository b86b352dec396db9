import type { Database, KeyRange } from "../disk/database.ts";
import { StoreFailure } from "../disk/failure.ts";
import { keyAfter, latin1Of } from "../disk/key-ranges.ts";
import { prefixRange, recordKind, statePrefixBytes } from "../disk/keys.ts";
import { liveRowsOf, referencedFiles, withoutLostRows } from "./back-references.ts";
import { PayloadCollector, type CollectionEffort } from "./collector.ts";
import { checkedRowsOf, unprovenRowsOf } from "./file-check.ts";
import { countLive, FileTable } from "./file-table.ts";
import { LogPayloads } from "./log-payloads.ts";
import { PayloadOrigins } from "./origins.ts";
import type { PayloadFiles } from "./payload-files.ts";
import type { PayloadLimits } from "./payload-limits.ts";
import { StatePayloads } from "./state-payloads.ts";

interface PayloadStoreOptions {
  readonly log: Database;
  readonly state: Database;
  readonly files: PayloadFiles;
  readonly limits: PayloadLimits;
}

/** The sizes of a node's payload files. */
export interface PayloadUsage {
  readonly bytes: number;
  /** Estimated bytes to which the state points. The rest is garbage, or only the log needs it. */
  readonly liveBytes: number;
}

/** Damage in one payload file. */
export interface PayloadDamage {
  /** A sentence that names the file. */
  readonly why: string;
  /** The keys of the states that cannot be trusted. */
  readonly keys: readonly KeyRange[];
  /** The rows whose values are damaged. If they are many, ranges also span intact rows. */
  readonly rows: readonly KeyRange[];
  /** Whether the back references of the file are damaged, instead of its values. */
  readonly isOfReferences: boolean;
}

/** Maximum number of ranges for the damaged rows of a file. More rows must share ranges. */
const rangesMax = 1024;

/** Returns ranges that have all these keys. No range spans two tables. */
function rangesOf(keys: readonly Uint8Array[]): readonly KeyRange[] {
  const keysPerRange = Math.ceil(keys.length / rangesMax);
  const ranges = new Map<string, KeyRange>();
  keys
    .toSorted((a, b) => Buffer.compare(a, b))
    .forEach((key, at) => {
      const name = `${Math.floor(at / keysPerRange)} ${latin1Of(key.subarray(0, statePrefixBytes + 1))}`;
      ranges.set(name, { gte: ranges.get(name)?.gte ?? key, lt: keyAfter(key) });
    });
  return [...ranges.values()];
}

/**
 * Stores the large payloads of log and state once, in files. Users of `log` and `state` read and
 * write whole records, and must not use the inner databases. README.md explains the design.
 */
export class PayloadStore {
  readonly #log: LogPayloads;
  readonly #state: StatePayloads;
  readonly #table: FileTable;
  readonly #collector: PayloadCollector;
  readonly #limits: PayloadLimits;
  /** Key prefixes of damaged replicas that are being replaced, and that `verify` skips. */
  readonly #givenUp = new Set<string>();
  /** Resolves when all rounds so far have ended. Never rejects. */
  #rounds: Promise<unknown> = Promise.resolve();
  #isTicking = false;
  #nowMs = 0;
  #nextRoundMs = 0;

  constructor({ log, state, files, limits }: PayloadStoreOptions) {
    const table = new FileTable(files);
    const origins = new PayloadOrigins();
    this.#table = table;
    this.#limits = limits;
    this.#log = new LogPayloads(log, table, origins, limits);
    this.#state = new StatePayloads(state, table, origins, limits);
    this.#collector = new PayloadCollector({ table, log: this.#log, state: this.#state, limits });
  }

  get log(): Database {
    return this.#log;
  }

  get state(): Database {
    return this.#state;
  }

  get usage(): PayloadUsage {
    const infos = [...this.#table.infos.values()];
    return {
      bytes: infos.reduce((sum, { bytes }) => sum + bytes, 0),
      liveBytes: infos.reduce((sum, { liveBytes }) => sum + liveBytes, 0),
    };
  }

  /**
   * Returns number and size of all files, including missing files to which rows may point. Call
   * this method before the first write, so that no new file gets the number of a missing one.
   */
  async list(): Promise<readonly { readonly file: number; readonly bytes: number }[]> {
    const endView = this.#table.openView();
    const referenced = await referencedFiles(this.#state.inner).finally(endView);
    referenced.forEach((file) => this.#table.expect(file));
    return this.sizes;
  }

  /** Number and size of all known files. */
  get sizes(): readonly { readonly file: number; readonly bytes: number }[] {
    return [...this.#table.infos.values()].map(({ number, bytes }) => ({ file: number, bytes }));
  }

  /** The files in which a reader or the collector has met damage since their last verification. */
  get suspects(): ReadonlySet<number> {
    return this.#table.suspects;
  }

  nameOf(file: number): string {
    return this.#table.files.nameOf(file);
  }

  /** Makes `verify` ignore the rows of these states, whose replicas are being replaced. */
  ignoreStates({ keys }: PayloadDamage): void {
    keys.forEach(({ gte }) => this.#givenUp.add(latin1Of(gte)));
  }

  /**
   * Reads the payloads of a file to which rows point, and verifies their seals. Resolves to null if
   * all are intact. The store may be in use. The log verifies its payloads when it reads them.
   */
  async verify(file: number): Promise<PayloadDamage | null> {
    const name = this.nameOf(file);
    // Check a suspect file in full: the damage may be in a row, which the quick check skips.
    const isSuspect = this.#table.suspects.delete(file);
    let why = `${name} is damaged or missing: values in it do not match their checksums`;
    const live = new Map<string, number>();
    // One range for each state is enough, because its whole replica is replaced.
    const keys = new Map<string, KeyRange>();
    const damaged: Uint8Array[] = [];
    const inner = withoutLostRows(this.#state.inner);
    let isCounted = true;
    const unproven = unprovenRowsOf(inner, this.#table, file, (key, bytes) => {
      countLive(live, key, bytes);
      isCounted = false;
    });
    const found = isSuspect ? liveRowsOf(inner, file) : unproven;
    try {
      for await (const rows of checkedRowsOf(inner, this.#table, file, found)) {
        for (const { key, pointer, isIntact, fault } of rows) {
          countLive(live, key, pointer.length);
          const state = key.subarray(0, statePrefixBytes);
          if (!isIntact && !this.#givenUp.has(latin1Of(state))) {
            keys.set(latin1Of(state), prefixRange(state));
            damaged.push(key);
            why =
              fault === null ? why : `${name} is damaged: the disk cannot read it (${fault.code})`;
          }
        }
      }
    } catch (error) {
      if (!(error instanceof StoreFailure) || error.code !== "corrupt") {
        throw error;
      }
      const allStates = prefixRange(Uint8Array.of(recordKind.state));
      return { why: error.message, keys: [allStates], rows: [], isOfReferences: true };
    }
    const info = this.#table.infos.get(file);
    if (info?.live === null) {
      Object.assign(info, { live, isCounted });
    }
    const rows = rangesOf(damaged);
    return keys.size === 0 ? null : { why, keys: [...keys.values()], rows, isOfReferences: false };
  }

  /** Starts a round of the collector if one is due. Call regularly, after the log's recovery. */
  tick(nowMs: number, isDiskLow: boolean): void {
    this.#nowMs = nowMs;
    if (this.#isTicking || nowMs < this.#nextRoundMs || this.#table.infos.size === 0) {
      return;
    }
    this.#isTicking = true;
    this.#queueRound(isDiskLow ? "urgent" : "normal")
      // The failure has stopped the store, so the next write reports it.
      .catch(() => {})
      .finally(() => {
        this.#isTicking = false;
        this.#nextRoundMs = this.#nowMs + this.#limits.roundMs;
      });
  }

  /**
   * Collects garbage now. Files stay if the log still has turns that point to them, or if an open
   * snapshot may read them. Later rounds delete those.
   */
  collect(): Promise<void> {
    return this.#queueRound("forced");
  }

  /** Stops the collector and closes the files. The caller closes the databases afterwards. */
  async close(): Promise<void> {
    this.#table.stop();
    await this.#rounds;
    await this.#log.appender.close();
    await this.#state.appender.close();
    this.#table.files.close();
  }

  #queueRound(effort: CollectionEffort): Promise<void> {
    const round = this.#rounds
      .then(() => this.#collector.runRound(this.#nowMs, effort))
      .catch((error: unknown) => {
        throw this.#table.fail(error);
      });
    this.#rounds = Promise.allSettled([round]);
    return round;
  }
}
