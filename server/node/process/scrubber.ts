import { messageOf } from "../../../cluster/errors.ts";
import type { KeyRange } from "../../../storage/disk/database.ts";
import { covers, overlaps } from "../../../storage/disk/lost-ranges.ts";
import type { FoundDamage, ScrubStep } from "../../../storage/upkeep/scrub.ts";
import type { Config } from "../../base/config/config.ts";
import type { Log } from "../../base/runtime/log.ts";
import { delay } from "../../base/runtime/timers.ts";
import type { Instruments } from "../../telemetry/instruments.ts";

interface ScrubberOptions {
  readonly config: Pick<Config, "scrubInterval" | "scrubBytesPerSecond">;
  /** Verifies all files once. */
  readonly pass: () => AsyncIterable<ScrubStep>;
  /** Verifies the files in which a reader has met damage. */
  readonly suspects: () => AsyncIterable<ScrubStep>;
  /** Starts the repair. Rejects with the reason if other nodes cannot restore the data now. */
  readonly repair: (damage: readonly FoundDamage[]) => Promise<void>;
  /** Called for the damage that a pass has found. */
  readonly onFound?: (damage: FoundDamage) => void;
  readonly stopping: AbortSignal;
  readonly instruments: Instruments;
  readonly log: Log;
}

type OnFile = (bytes: number) => Promise<void> | void;

/** Interval of the attempts to start a repair. */
const retryMs = 2000;
/** Interval of the checks for files in which a read has found damage. */
const suspectsMs = 1000;
/** Timers of Node.js cannot wait for longer than 24 days. */
const delayMaxMs = 86_400_000;

/**
 * Verifies the stored files at a bounded rate while the node runs. Without it, damage to data that
 * nobody reads would stay unnoticed until other replicas may be damaged, too.
 */
export class Scrubber {
  readonly #options: ScrubberOptions;
  /** The damage found so far, by its description. It stays if a compaction replaces the file. */
  readonly #found = new Map<string, FoundDamage>();
  #repairing: Promise<void> | null = null;

  constructor(options: ScrubberOptions) {
    this.#options = options;
  }

  get hasFoundDamage(): boolean {
    return this.#found.size > 0;
  }

  /** Works until `stopping` is aborted. Never rejects. */
  async run(): Promise<void> {
    const { config, suspects, stopping } = this.#options;
    const pace = (bytes: number): Promise<void> =>
      delay((1000 * bytes) / config.scrubBytesPerSecond, stopping);
    await Promise.all([
      this.#repeat(config.scrubInterval, () => this.verify(pace)),
      this.#repeat(suspectsMs, () => this.#follow(suspects(), pace)),
    ]);
    await this.#repairing;
  }

  /** Verifies all files once, and starts the repair of damage. Awaits `onFile` after each file. */
  async verify(onFile: OnFile): Promise<void> {
    await this.#follow(this.#options.pass(), onFile);
    this.#options.instruments.scrubPasses.inc(1);
  }

  /** Logs new damage with `message`, and starts its repair. */
  report({ why, keys }: FoundDamage, message: string): void {
    const { instruments, log } = this.#options;
    // A read and a pass describe the damage to one file in different sentences.
    const isSame = (other: FoundDamage): boolean =>
      other.why === why || other.keys.some((it) => keys.some((range) => overlaps(it, range)));
    const known = [...this.#found.values()].find(isSame);
    const isNew = (range: KeyRange): boolean => !known?.keys.some((it) => covers(it, range));
    const merged = {
      why: known?.why ?? why,
      keys: [...(known?.keys ?? []), ...keys.filter(isNew)],
    };
    this.#found.set(merged.why, merged);
    if (known === undefined) {
      instruments.damagedFiles.set(this.#found.size);
      log.error({ found: why }, message);
      this.#repairing ??= this.#repair();
    }
  }

  async #repeat(pauseMs: number, work: () => Promise<void>): Promise<void> {
    const { stopping, log } = this.#options;
    while (!stopping.aborted) {
      try {
        // The start has just verified all files, so the pause comes first.
        for (let leftMs = pauseMs; leftMs > 0; leftMs -= delayMaxMs) {
          await delay(Math.min(leftMs, delayMaxMs), stopping);
        }
        await work();
      } catch (error) {
        if (!stopping.aborted) {
          log.warn({ error }, "the stored files could not be scrubbed");
        }
      }
    }
  }

  async #follow(steps: AsyncIterable<ScrubStep>, onFile: OnFile): Promise<void> {
    const { instruments, log } = this.#options;
    for await (const { bytes, damage, suspect } of steps) {
      instruments.scrubbedBytes.inc(bytes);
      if (damage === null && suspect !== undefined) {
        log.warn({ file: suspect }, "a read has met damage, but no current value is affected");
      }
      if (damage !== null) {
        this.#options.onFound?.(damage);
        this.report(damage, "scrubbing has found a damaged file");
      }
      await onFile(bytes);
    }
  }

  async #repair(): Promise<void> {
    const { repair, stopping, log } = this.#options;
    for (let attempt = 0; !stopping.aborted; attempt++) {
      try {
        await repair([...this.#found.values()]);
        return;
      } catch (error) {
        if (attempt === 0) {
          log.error(
            { reason: messageOf(error) },
            "other nodes cannot restore the damaged data now: if this is the only copy, save the intact keys, and otherwise start the nodes with the other copies; see docs/damaged-disks.md",
          );
        }
      }
      await delay(retryMs, stopping).catch(() => {});
    }
  }
}
