import { type Archive, branchName } from "../../../storage/backup/archive/archive.ts";
import { foldPoint } from "../../../storage/backup/continuous/fold-point.ts";
import { findPoint } from "../../../storage/backup/continuous/points.ts";
import { ArchiveRefusal } from "../../../storage/backup/targets/backup-error.ts";
import { restorablePeriods } from "../../../storage/backup/archive/inventory.ts";
import type { Stage } from "../engine/stage.ts";
import { recordsIn } from "../node/memory-archive.ts";
import { text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import type { Loops } from "./loops.ts";
import { namespacesIn, putOf } from "./namespaces.ts";

/** A namespace just before its deletion. */
interface LastMoment {
  readonly name: string;
  /** The keys that were acknowledged by then. */
  readonly keys: readonly string[];
  readonly atMs: number;
  /** Whether the deletion has answered that continuous backup has all of them. */
  isArchived: boolean;
}

const promise = "a deleted namespace keeps its past";

/** Fills namespaces and deletes them at once, while continuous backup runs. */
export class DeletedNamespaces {
  readonly #stage: Stage;
  readonly #moments: LastMoment[] = [];
  #count = 0;

  constructor(stage: Stage) {
    this.#stage = stage;
  }

  start(loops: Loops): void {
    loops.repeat(200, () => this.#count < 3 && this.#live(`doomed${this.#count++}`));
  }

  /** A restore has all keys, or refuses. After a deletion that has waited, it must not refuse. */
  async check(archive: Archive): Promise<void> {
    for (const history of archive.histories) {
      const given = branchName(history.clusterId, history.branch);
      const isListed = ({ atMs }: LastMoment) =>
        restorablePeriods(history).some(
          ({ span }) => span.from_ms <= atMs && atMs <= span.until_ms,
        );
      for (const { name, keys, atMs, isArchived } of this.#moments.filter(isListed)) {
        const point = await findPoint(archive, atMs, { given, isWhole: true });
        const records = await foldPoint(point, [], recordsIn).catch((error: unknown) =>
          error instanceof ArchiveRefusal ? null : Promise.reject(error),
        );
        this.#stage.count("checked", records ? "deleted namespaces" : "refused deletions");
        const found = records && (namespacesIn(records).get(name) ?? []).map((it) => text(it.key));
        const isWhole = keys.every((key) => found?.includes(key) ?? true);
        check(isWhole, promise, () => `at ${atMs}, ${name} has ${found}, not ${keys}`);
        // A whole restore may also refuse because of another namespace.
        await (isArchived && foldPoint({ ...point, needed: [name] }, [], recordsIn));
      }
    }
  }

  async #live(name: string): Promise<void> {
    const stage = this.#stage;
    await stage.request("namespaces", true, ({ reconfigurations }, call) =>
      reconfigurations.namespaces.put(name, {}, call.context().deadlineMs),
    );
    const keys: string[] = [];
    for (const key of ["a", "b", "c"]) {
      const { type } = await stage.request("namespaces", true, async ({ namespaces }, call) =>
        (await namespaces.open(name, call)).run(putOf(key), call),
      );
      keys.push(...(type === "done" ? [key] : []));
    }
    await stage.time.pause(3);
    const moment = { name, keys, atMs: Math.floor(stage.time.now) - 1, isArchived: false };
    this.#moments.push(moment);
    let isArchived = true;
    let tries = 0;
    const onUnarchived = () => (isArchived = false);
    const { type } = await stage.request("namespaces", true, ({ reconfigurations }, call) => {
      tries += 1;
      return reconfigurations.namespaces.delete(name, call.context().deadlineMs, { onUnarchived });
    });
    moment.isArchived = isArchived && type === "done" && tries === 1;
  }
}
