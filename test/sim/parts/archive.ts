import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { takenAtMs } from "../../../storage/backup/timeline.ts";
import type { BackupRecord } from "../../../storage/backup/records.ts";
import type { Prng } from "../../support/prng.ts";
import { contentOf, type Happened } from "../engine/chronicle.ts";
import { readBackup } from "../engine/closing.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import type { Machine } from "../node/machine.ts";
import { essenceOf, keep, type Kept, MemoryArchive, type Weather } from "../node/memory-archive.ts";
import { text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";
import type { Legacy } from "./standby.ts";

/** Runs continuous backup to a target with faults, and compares its moments with the chronicle. */
export class Archiving implements Part {
  readonly #stage: Stage;
  readonly #onLegacy: (legacy: Legacy) => void;
  readonly #random: Prng;
  readonly #loops: Loops;
  readonly #archive = new MemoryArchive();
  #isStormy = false;
  #isDisturbed = false;
  #downUntilMs = 0;
  #seen: Kept | undefined;

  constructor(stage: Stage, onLegacy: (legacy: Legacy) => void) {
    [this.#stage, this.#onLegacy] = [stage, onLegacy];
    const random = (this.#random = stage.random.fork());
    this.#loops = new Loops(stage, random);
    stage.configureAll({
      backupContinuous: true,
      backupSegmentInterval: random.pick([100, 200, 700]),
      backupFeedBytes: random.pick([4096, 2 ** 30, 2 ** 30, 2 ** 30]),
    });
    stage.archive = (machine, timers) =>
      this.#archive.storeFor(timers, () => this.#weather(machine));
  }

  /** A base that comes before the faults lets them meet a chain that can be restored. */
  async prepare(): Promise<void> {
    await this.#stage.time.pause(150);
    await this.#takeBase();
  }

  disturb(): void {
    const { time } = this.#stage;
    [this.#isDisturbed, this.#isStormy] = [true, this.#random.chance(0.7)];
    this.#loops.repeat(
      100,
      () => (this.#lacksBase || this.#random.chance(0.1)) && this.#takeBase(),
    );
    this.#loops.repeat(1500, () => (this.#downUntilMs = time.now + this.#random.next() * 900));
  }

  look(): void {
    const last = this.#archive.newest.at(-1);
    if (last !== undefined && last !== this.#seen && this.#isDisturbed) {
      const fromMs = takenAtMs((this.#seen ?? last).manifest);
      this.#stage.coverage.add("archive", fromMs, this.#stage.time.now);
    }
    this.#seen = last;
  }

  heal(): void {
    this.#isStormy = false;
  }

  stop(): Promise<void> {
    this.#isDisturbed = false;
    return this.#loops.stop();
  }

  async check(): Promise<void> {
    await this.#stage.until("the archive catches up", () => this.#compareWithBackup(), 90_000);
    this.#stage.count("checked", "chains", this.#archive.chains.size);
    for (const chain of this.#archive.chains.values()) {
      const bases = this.#archive.basesOf(chain);
      const times = chain.map(({ manifest }) => takenAtMs(manifest));
      for (let left = bases.length > 0 ? 5 : 0; left > 0; left--) {
        const base = left > 2 ? (bases[0] as Kept) : this.#random.pick(bases);
        const fromMs = takenAtMs(base.manifest);
        const nearMs =
          this.#random.pick(times.filter((ms) => ms >= fromMs)) - this.#random.between(0, 200);
        const atMs = Math.max(fromMs, nearMs);
        this.#checkMoment(chain, base, atMs, await this.#archive.fold(chain, base, atMs));
        this.#stage.count("checked", "moments");
      }
      await (bases[0] && this.#checkCuts(chain, bases[0]));
    }
  }

  /** Hands on the longest chain that has a base, if a standby would have something to follow. */
  async last(): Promise<void> {
    const chains = [...this.#archive.chains.values()].sort((a, b) => b.length - a.length);
    const chain = chains.find((each) => this.#archive.basesOf(each).length > 0)?.slice(0, 40) ?? [];
    const [base] = this.#archive.basesOf(chain);
    const first =
      1 + chain.findIndex((it) => it.manifest.revision >= (base?.manifest.revision ?? 0));
    if (base !== undefined && first > 0 && first < chain.length) {
      const start = await this.#archive.fold(chain.slice(0, first), base);
      this.#onLegacy({ chain, first, start, end: await this.#archive.fold(chain, base) });
    }
  }

  get #lacksBase(): boolean {
    return this.#stage.nodes.some(({ archiver }) => archiver.needsBase());
  }

  #weather(machine: Machine): ReturnType<Weather> {
    const [random, { time, outcasts }] = [this.#random, this.#stage];
    const isDown = outcasts.has(machine) || (this.#isStormy && time.now < this.#downUntilMs);
    // A long delay lets another node take over meanwhile.
    const delayMs = this.#isStormy && random.chance(0.02) ? 1200 : random.next() * 3;
    const isLost = this.#isStormy && random.chance(0.03);
    return { delayMs, ...(isDown ? { fault: "down" } : isLost && { fault: "answer lost" }) };
  }

  /** Takes a backup, and records it as the schedule does. Resolves to its records. */
  async #takeBase(): Promise<readonly BackupRecord[] | null> {
    const { generation } = this.#stage;
    const ending = await this.#stage.operate(null, async (node, call) => {
      const records = await readBackup(node, call.gone);
      if (!generation.isOver && this.#stage.nodes.includes(node)) {
        this.#archive.bases.push(keep(records));
        await record(node, `base ${this.#archive.bases.length}`);
      }
      return records;
    });
    return ending.type === "done" ? ending.value : null;
  }

  /** In a cluster at rest, the end of the chain must equal a backup, from its oldest base. */
  async #compareWithBackup(): Promise<string | null> {
    const { time } = this.#stage;
    const before = await this.#takeBase();
    const sinceMs = time.now;
    await time.pause(900);
    const holder = this.#stage.nodes.find(({ meta }) => meta.isLedHere())?.archiver.status();
    const chain = this.#archive.newest;
    const [base] = this.#archive.basesOf(chain);
    if (
      before === null ||
      base === undefined ||
      !holder?.hasPoint ||
      holder.ageMs > 0.9 * (time.now - sinceMs)
    ) {
      const isExcused =
        holder?.obstacle?.includes("feature level") || (before === null && this.#stage.lossMs >= 0);
      return isExcused ? null : JSON.stringify(holder ?? "no holder");
    }
    const folded = essenceOf(await this.#archive.fold(chain, base));
    const [first, second] = [essenceOf(before), essenceOf((await this.#takeBase()) ?? [])];
    if (String(first) !== String(second)) {
      return "keys still change";
    }
    const odd = [
      ...folded.filter((it) => !first.includes(it)),
      "but not",
      ...first.filter((it) => !folded.includes(it)),
    ];
    check(String(folded) === String(first), "a fold equals a backup", () =>
      odd.join("\n").slice(0, 3000),
    );
    this.#stage.count("checked", "folds");
    return null;
  }

  /** The end of each segment must have exactly the changes up to its revision, also late ones. */
  async #checkCuts(chain: readonly Kept[], base: Kept): Promise<void> {
    for (const [at, { manifest }] of chain.entries()) {
      if (manifest.revision > base.manifest.revision) {
        const part = chain.slice(0, at + 1);
        this.#checkMoment(part, base, Infinity, await this.#archive.fold(part, base));
        this.#stage.count("checked", "cuts");
      }
    }
  }

  /** The keys must be those of one revision, which is not before any change up to the moment. */
  #checkMoment(
    chain: readonly Kept[],
    base: Kept,
    atMs: number,
    folded: readonly BackupRecord[],
  ): void {
    const [start, end] = [(chain[0] as Kept).manifest, (chain.at(-1) as Kept).manifest];
    const isInside = ({ revision, atMs }: Happened): boolean =>
      (revision ?? 0) > (base.manifest.lowest_revision ?? 0) &&
      (revision ?? 0) <= end.revision &&
      atMs >= takenAtMs(start);
    const changes = [...this.#stage.chronicle.changes]
      .flatMap(([key, all]) =>
        all.filter(isInside).map((change) => ({ ...change, key, revision: change.revision ?? 0 })),
      )
      .sort((a, b) => a.revision - b.revision);
    const lowest = Math.max(
      base.manifest.revision,
      ...changes.filter((it) => it.atMs < atMs).map((it) => it.revision),
    );
    const [model, found] = [statesIn(base.records), statesIn(folded)];
    const wrongKey = () =>
      [...model.keys(), ...found.keys()].find((key) => model.get(key) !== found.get(key));
    let objection: string | undefined;
    for (const [at, next] of [...changes, null].entries()) {
      if (
        next === null ||
        (next.revision > lowest && next.revision !== changes[at - 1]?.revision)
      ) {
        const key = wrongKey();
        if (key === undefined) {
          return;
        }
        objection ??= `at ${atMs}, ${key} is ${found.get(key)}, not ${model.get(key)} as of ${lowest}`;
      }
      if (next?.content === null) {
        model.delete(next.key);
      } else if (next !== null) {
        model.set(next.key, `${next.content}@${next.revision}`);
      }
    }
    check(false, "moments are true", () => String(objection));
  }
}

async function record({ meta, env }: ClusterNode, name: string): Promise<void> {
  const event = { node: env.nodeId, atMs: env.wallClock() };
  const { step, running } = meta.backups;
  if (running === null) {
    const attempt = { ...event, name, incarnation: "" };
    await meta.propose({ type: "backup", ifStep: step, change: { type: "claim", attempt } });
  }
  const change = {
    type: "verified",
    backup: { ...event, target: name, bytes: 0, keys: 0 },
  } as const;
  await meta.propose({ type: "backup", ifStep: step + Number(running === null), change });
}

function statesIn(records: readonly BackupRecord[]): Map<string, string> {
  const keys = records.filter((record) => record.type === "key");
  return new Map(keys.map((it) => [text(it.key), `${contentOf(it)}@${it.modRevision}`]));
}
