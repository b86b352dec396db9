import type { Chain } from "../../../storage/backup/chains.ts";
import type { Segments } from "../../../storage/backup/continuous/open-segment.ts";
import { headOf } from "../../../storage/backup/continuous/fold.ts";
import { LastChanges } from "../../../storage/backup/continuous/last-changes.ts";
import {
  batchesOf,
  checkSuccessor,
  outlineOf,
  type SegmentOutline,
} from "../../../storage/backup/continuous/read-segments.ts";
import { takenAtMs } from "../../../storage/backup/timeline.ts";
import { noRecords } from "../../../storage/backup/counts.ts";
import { isNamespaceItem } from "../../../storage/backup/namespace-records.ts";
import { type BackupRecord, blockOf } from "../../../storage/backup/records.ts";
import type { DropRecord } from "../../../storage/backup/segment-records.ts";
import type { Caller } from "../../caller.ts";
import { NamespaceAdmin } from "../../calls/namespaces.ts";
import { paths, pathWith } from "../../wire.ts";
import { NamespaceSender } from "./namespace-sender.ts";
import { post } from "./requests.ts";
import { sendRecords } from "./sender.ts";

/** A run that keeps a standby up to date, and the chain that it follows. */
export interface FollowerOptions {
  readonly caller: Caller;
  readonly run: string;
  /** The target of the chain, as `promote` shall find it. */
  readonly target: string;
  readonly chain: Pick<Chain, "name">;
  readonly open: Segments["open"];
}

/** Applies segments to a standby; see server/control/restore/README.md. */
export class Follower {
  /** The last segment that the cluster has completely. */
  applied: number;
  readonly #options: FollowerOptions;
  #applying: number;
  #outline: SegmentOutline;

  private constructor(
    options: FollowerOptions,
    place: { applied: number; applying: number },
    outline: SegmentOutline,
  ) {
    [this.#options, this.#outline] = [options, outline];
    [this.applied, this.#applying] = [place.applied, place.applying];
  }

  /** Continues after the segment `applied`. */
  static async at(
    options: FollowerOptions,
    place: { applied: number; applying: number },
  ): Promise<Follower> {
    const segment = await options.open(place.applied);
    return new Follower(options, place, await outlineOf(segment.manifest, batchesOf(segment)));
  }

  /** The moment of the last whole segment. */
  get pointMs(): number {
    return takenAtMs(this.#outline.manifest);
  }

  /** The segment that must be applied before the cluster may open, because a part of it is. */
  get applying(): number {
    return this.#applying;
  }

  /** The records with which a restore of the last whole segment finishes. */
  get outline(): Uint8Array {
    const { head, state } = this.#outline;
    const namespaces = state.namespaces.map((each) => headOf(each, each.revision));
    return Buffer.concat([...head, ...namespaces, end].map(blockOf));
  }

  /** Tells the cluster where this run is, and that it is alive. */
  async report(isLoaded = true): Promise<void> {
    const { caller, run, target, chain } = this.#options;
    const place = { applied: isLoaded ? this.applied : 0, applying: this.#applying };
    const path = pathWith(`${paths.restores}/standby`, {
      run,
      target,
      chain: chain.name,
      ...place,
    });
    await post(caller, path, Buffer.concat([...this.#outline.head.slice(0, 1), end].map(blockOf)));
  }

  /** Applies the segments up to `last`, which must not be before `applying`. */
  async advance(last: number): Promise<void> {
    const { open } = this.#options;
    const { manifest } = await open(this.applied + 1);
    checkSuccessor(this.#outline.manifest, manifest);
    const atMs = takenAtMs((await open(last)).manifest);
    const changes = await LastChanges.find(
      { first: this.applied + 1, last, open },
      { atMs, baseRevision: -1, isWhole: true },
    );
    const outline = changes.whole ?? this.#outline;
    this.#applying = last;
    await this.report();
    await this.#applyKeys(changes);
    await this.#applyNamespaces(changes, outline);
    [this.applied, this.#outline] = [last, outline];
    await this.report();
  }

  async #applyKeys(changes: LastChanges): Promise<void> {
    const { caller, run } = this.#options;
    const pass = { path: pathWith(`${paths.restores}/records`, { run }), isWanted: () => true };
    const ended = [...changes.groups.values()].filter(({ time }) => time === null);
    // The requests of one call run at the same time, so each step has a call of its own.
    await sendRecords(caller, dropsOf(changes, 0), pass);
    await sendRecords(
      caller,
      after(ended.map(({ name }) => ({ type: "drop", isGroup: true, name }))),
      pass,
    );
    await sendRecords(caller, after(changes.groupRecords(), changes.recordsOf(0)), pass);
  }

  async #applyNamespaces(changes: LastChanges, { state }: SegmentOutline): Promise<void> {
    const { caller, run } = this.#options;
    const admin = new NamespaceAdmin(caller);
    const kept = state.namespaces.filter(({ shard }) => !changes.created.has(shard));
    for (const { name } of await admin.list()) {
      if (!kept.some((each) => each.name === name)) {
        await admin.delete(name);
      }
    }
    for (const namespace of state.namespaces) {
      const sender = new NamespaceSender(caller, headOf(namespace, namespace.revision), run);
      await sender.begin();
      for (const batches of [
        dropsOf(changes, namespace.shard),
        changes.recordsOf(namespace.shard),
      ]) {
        for await (const records of batches) {
          for (const record of records.filter((it) => it.type === "drop" || isNamespaceItem(it))) {
            await sender.add(record);
          }
        }
        await sender.flush();
      }
    }
  }
}

const end: BackupRecord = { type: "end", ...noRecords };

async function* dropsOf(
  changes: LastChanges,
  namespace: number,
): AsyncGenerator<readonly DropRecord[]> {
  for await (const records of changes.lastOf(namespace)) {
    const changed = records.filter((record) => record.type === "change");
    yield changed.map(({ change }) => ({ type: "drop", isGroup: false, name: change.key }));
  }
}

async function* after(
  first: readonly BackupRecord[],
  rest?: AsyncIterable<readonly BackupRecord[]>,
) {
  yield first;
  yield* rest ?? [];
}
