import type { ShardId } from "../../../cluster/types.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { DropRecord } from "../../../storage/backup/records/segment-records.ts";
import type { Command, CommandResult } from "../../../storage/commands/commands.ts";
import type { Query, QueryResultOf } from "../../../storage/commands/queries.ts";
import {
  type RestoredKey,
  type RestoreLoadCommand,
  type RestoreMark,
  type RestoreProgress,
  restoreReadBytesMax,
  type RestoreStage,
} from "../../../storage/commands/restore-commands.ts";
import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import { hasContent } from "../../../storage/machine/restore/shard-restore.ts";
import { clusterRefuses, type ServiceError } from "../../base/api/errors.ts";
import { nodeItself } from "../../base/api/principal.ts";
import type { ContentsPage, ContentsRequest, RestoreCounts } from "../../base/api/restores.ts";
import { holdFreely, type RequestContext } from "../../base/api/service.ts";
import { WriteTracker, type WritingContext } from "../../base/api/writes.ts";
import type { Router } from "../../routing/router.ts";
import { Semaphore } from "../../base/runtime/semaphore.ts";
import type { RestoreBatch, RestoreBatches } from "./batches.ts";
import { chunksOf, type LargeValue } from "../../../storage/commands/large-manifest.ts";
import { chunkKeyOf } from "../../../storage/commands/large-commands.ts";

/** The stage of a data shard, and the id of its last arc move. */
export type ShardProgress = RestoreProgress & {
  readonly shard: ShardId;
  readonly lastMove: number;
};

type Attempt = Pick<RestoreMark, "attempt" | "revision">;
type LoadOptions = Pick<RestoreLoadCommand, "attempt" | "overwrites" | "incomplete">;

/** Maximum number of shards on which one request works at the same time. */
const shardsAtOnce = 16;
/** Maximum bytes that one comparison reads. It exceeds the largest configurable value. */
const comparedBytesMax = 8 * 1024 * 1024 + restoreReadBytesMax;
/** Limits of the keys that one command deletes. */
const discardedMax = { limit: 1000, bytesMax: 256 * 1024 };
/** Number of names that one command of a standby deletes. */
const droppedMax = 250;
/** A restore renews the lease of an upload after this many chunks. */
const chunksPerRenewal = 8;
const linearizable = { type: "linearizable" } as const;
const noName = new Uint8Array(0);

/** Sends the commands and queries of one restore request to the data shards. */
export class ShardWork {
  readonly #router: Router;
  readonly #context: RequestContext;
  readonly #writes: WriteTracker;
  readonly #chosen: readonly ShardId[] | null;

  /**
   * The route has checked that the client is an administrator, and has counted the body.
   *
   * @param shards the shards to work on, if not all that have keys
   */
  constructor(router: Router, context: WritingContext, shards?: readonly ShardId[]) {
    this.#chosen = shards ?? null;
    this.#router = router;
    this.#writes = context.writes ?? new WriteTracker();
    this.#context = { ...context, principal: nodeItself, hold: holdFreely };
  }

  get #shards(): readonly ShardId[] {
    return this.#chosen ?? this.#router.table.shards;
  }

  async progress(): Promise<readonly ShardProgress[]> {
    const all: ShardProgress[] = [];
    await runAll(this.#shards, async (shard) => {
      const answer = await this.#query(shard, { type: "restore_progress" });
      all.push({ ...answer, shard, lastMove: answer.lastMove ?? 0 });
    });
    return all;
  }

  /** Moves all shards to a stage. Returns the number of keys that they have loaded. */
  async stage({ attempt, revision }: Attempt, stage: RestoreStage): Promise<number> {
    let keys = 0;
    await runAll(this.#shards, async (shard) => {
      const command = { type: "restore_stage", attempt, stage, revision } as const;
      const result = await this.#execute(shard, command, "restore_staged");
      keys += result.keys;
    });
    return keys;
  }

  /** Returns whether no shard has a key or a lock. */
  async isEmpty(): Promise<boolean> {
    let found = 0;
    await runAll(this.#shards, async (shard) => {
      const range = { start: noName, end: null, limit: 1, bytesMax: 1, keysOnly: true };
      const { items } = await this.#query(shard, { type: "scan", ...range });
      const first = { prefix: noName, start: null, limit: 1 };
      const { locks } = await this.#query(shard, { type: "locks", ...first });
      found += items.length + locks.length;
    });
    return found === 0;
  }

  /** Lists one page of keys or TTL groups, from the first shard at or after the cursor. */
  async contents(
    { ofGroups, cursor }: ContentsRequest,
    trustsChunks: boolean,
  ): Promise<ContentsPage> {
    const [shard, following] = this.#shards
      .filter((id) => id >= cursor.shard)
      .sort((a, b) => a - b);
    if (shard === undefined) {
      return { items: [], next: null };
    }
    const query = { type: "restore_contents", ofGroups, start: cursor.start } as const;
    const { items, next } = await this.#query(shard, query);
    const rest = following === undefined ? null : { shard: following, start: noName };
    return {
      items: items.map((it) => (it.isLarge && !trustsChunks ? { ...it, digest: 0 } : it)),
      next: next === null ? rest : { shard, start: next },
    };
  }

  /** Stores records. An `upload` record counts as a written key if its chunks are needed. */
  async load(loads: RestoreBatches, options: LoadOptions): Promise<RestoreCounts> {
    await runAll([...loads.drops], ([shard, drops]) =>
      this.#drop(shard, drops, options.attempt ?? 0),
    );
    let needed = 0;
    for (const part of loads.parts) {
      needed += await this.#loadPart(part, options);
    }
    const counts = await this.#loadKeys(loads, options);
    return { ...counts, written: counts.written + needed };
  }

  /** Stores the locks of the segment that a standby is applying. */
  async loadLocks(loads: RestoreBatches, attempt: number, stamp: string): Promise<void> {
    await runAll([...loads.lockBatches(stamp)], async ([shard, batches]) => {
      for (const locks of batches) {
        await this.#execute(shard, { type: "restore_locks", attempt, stamp, locks }, "done");
      }
    });
  }

  /** Releases the locks of a standby, except those that came from the segment with this stamp. */
  async endOtherLocks(attempt: number, stamp: string): Promise<void> {
    const command = { type: "restore_locks", attempt, stamp, locks: [] } as const;
    await runAll(this.#shards, async (shard) => void (await this.#execute(shard, command, "done")));
  }

  async #drop(shard: ShardId, drops: readonly DropRecord[], attempt: number): Promise<void> {
    let rest = drops.toSorted((a, b) => Number(a.isGroup) - Number(b.isGroup));
    while (rest.length > 0) {
      const some = rest.slice(0, droppedMax);
      const names = (isGroup: boolean) =>
        some.flatMap((it) => (it.isGroup === isGroup ? [it.name] : []));
      const command = {
        type: "restore_drop",
        attempt,
        keys: names(false),
        groups: names(true),
      } as const;
      rest = rest.slice((await this.#execute(shard, command, "restore_staged")).keys);
    }
  }

  /** Resolves to the number of uploads that are open for their chunks. */
  async #loadPart(part: RestoreBatches["parts"][number], options: LoadOptions): Promise<number> {
    const send = (routingKey: Uint8Array, command: Command) =>
      this.#resultOf(this.#router.execute(routingKey, command, this.#context, null));
    if (part.type === "upload") {
      const result = await send(part.key, { ...part, ...options, type: "restore_upload" });
      return expected(result, "restored").written;
    }
    if (part.index % chunksPerRenewal === 0) {
      const { key, id } = part;
      expected(await send(key, { type: "upload_keep", key, id, chunks: 0 }), "done");
    }
    expected(await send(chunkKeyOf(part), { ...part, type: "chunk_put" }), "done");
    return 0;
  }

  #loadKeys(loads: RestoreBatches, options: LoadOptions): Promise<RestoreCounts> {
    const isLive = options.attempt === null;
    return count(loads, async (shard, load, counts) => {
      const { groups, answers } = load;
      const keys =
        isLive && !options.overwrites
          ? await this.#skipExisting(shard, load, options, counts)
          : load.keys;
      let command: RestoreLoadCommand = { type: "restore_load", ...options, groups, answers, keys };
      do {
        const sent = isLive ? withJoinedGroups(command) : command;
        const result = await this.#execute(shard, sent, "restored");
        counts.written += result.written;
        counts.unchanged += result.unchanged;
        counts.conflicts += result.conflicts;
        counts.ungrouped += result.ungrouped;
        const rest = command.keys.slice(result.written + result.unchanged + result.conflicts);
        command = { ...command, groups: [], answers: [], keys: rest };
      } while (command.keys.length > 0);
    });
  }

  /** Filters out and counts keys that already exist, so that their TTL groups are not created. */
  async #skipExisting(
    shard: ShardId,
    { keys }: RestoreBatch,
    { incomplete }: LoadOptions,
    counts: RestoreCounts,
  ) {
    const members = keys.filter(({ group }) => group !== null);
    const kept = new Set<RestoredKey>();
    for await (const [restored, outcome] of this.#outcomes(shard, members, incomplete)) {
      if (outcome !== "written") {
        kept.add(restored);
        counts[outcome] += 1;
      }
    }
    return keys.filter((each) => !kept.has(each));
  }

  /**
   * Deletes the keys and kept answers of shards that are closed for this attempt. Returns whether
   * none is left. Each shard takes one step, and further ones while `hasTime` returns true.
   */
  async discard({ attempt }: Attempt, hasTime: () => boolean): Promise<boolean> {
    let unfinished = 0;
    await runAll(this.#shards, async (shard) => {
      let start: Uint8Array = noName;
      do {
        const range = { start, end: null, ...discardedMax, keysOnly: true };
        const { items } = await this.#query(shard, { type: "scan", ...range });
        const keys: readonly Uint8Array[] = items.map(({ key }) => key);
        const command = { type: "restore_discard", attempt, keys } as const;
        const result = await this.#execute(shard, command, "restore_staged");
        if (keys.length + result.keys === 0) {
          return;
        }
        // The command may have stopped before the last key.
        start = keys[0] ?? start;
      } while (hasTime());
      unfinished += 1;
    });
    return unfinished === 0;
  }

  /** Deletes all kept answers of shards that are loading for this attempt. */
  async discardAnswers({ attempt }: Attempt): Promise<void> {
    const command = { type: "restore_discard", attempt, keys: [] } as const;
    await runAll(this.#shards, async (shard) => {
      for (let deleted = 1; deleted > 0;) {
        deleted = (await this.#execute(shard, command, "restore_staged")).keys;
      }
    });
  }

  /** A dry run of `load` without `overwrites`: returns the same counts, but changes nothing. */
  compare(loads: RestoreBatches, incomplete?: readonly string[]): Promise<RestoreCounts> {
    // One shard at a time, because the existing values can be large.
    const slots = new Semaphore(1);
    return count(loads, (shard, load, counts) =>
      slots.run(async () => {
        for await (const [, outcome] of this.#outcomes(shard, load.keys, incomplete)) {
          counts[outcome] += 1;
        }
      }),
    );
  }

  /** Returns the ids of stored large values that match one of these records, but lack a chunk. */
  async incomplete(records: readonly BackupRecord[]): Promise<string[]> {
    const found = [];
    for (const each of records) {
      if ((each.type === "upload" || each.type === "key") && each.large !== undefined) {
        const { key } = each;
        const query = { type: "get_many", keys: [key], bytesMax: comparedBytesMax } as const;
        const [record] = (await this.#query(this.#router.table.ring.shardOf(key), query)).records;
        const isSame = record && hasContent(record, { ...each, value: noName });
        if (isSame && record.large !== undefined && !(await this.#hasChunks(key, record.large))) {
          found.push(record.large.id);
        }
      }
    }
    return found;
  }

  async #hasChunks(key: Uint8Array, large: LargeValue): Promise<boolean> {
    const indexes = Array.from({ length: chunksOf(large) }, (_, index) => index);
    let isWhole = true;
    await runAll(indexes, async (index) => {
      const name = { type: "chunk", key, id: large.id, index, isProbe: true } as const;
      if (isWhole) {
        const { value } = await this.#router.query(
          chunkKeyOf(name),
          name,
          linearizable,
          this.#context,
        );
        isWhole &&= value.type === "chunk" && value.bytes !== null;
      }
    });
    return isWhole;
  }

  /** Yields each key with the outcome that a load without `overwrites` would have for it. */
  async *#outcomes(
    shard: ShardId,
    all: readonly RestoredKey[],
    incomplete: readonly string[] = [],
  ) {
    for (let rest = all; rest.length > 0;) {
      const keys = rest.map(({ key }) => key);
      const query = { type: "get_many", keys, bytesMax: restoreReadBytesMax } as const;
      let { records } = await this.#query(shard, query);
      if (records.length === 0) {
        const large = { ...query, keys: keys.slice(0, 1), bytesMax: comparedBytesMax };
        ({ records } = await this.#query(shard, large));
      }
      for (const [at, restored] of rest.slice(0, records.length).entries()) {
        const record = records[at] ?? null;
        const isSame = record !== null && hasContent(record, restored);
        const isWritten =
          record === null || (isSame && incomplete.includes(record.large?.id ?? ""));
        yield [restored, isWritten ? "written" : isSame ? "unchanged" : "conflicts"] as const;
      }
      rest = rest.slice(records.length);
    }
  }

  async #execute<Type extends CommandResult["type"]>(shard: ShardId, command: Command, type: Type) {
    const answer = this.#router.executeShard(shard, command, this.#context);
    return expected(await this.#resultOf(answer), type);
  }

  #resultOf(answer: ReturnType<Router["executeShard"]>): Promise<CommandResult> {
    // A load that ends with `upload_lost` has stored the keys before that value.
    return this.#writes.track(
      answer.then(({ value }) => value.result),
      ({ type }) => type !== "restore_superseded" && type !== "restoring",
    );
  }

  async #query<Type extends Query["type"]>(shard: ShardId, query: Query & { type: Type }) {
    const context = { ...this.#context, allowsClosed: true };
    const { value } = await this.#router.queryShard(shard, query, linearizable, context);
    // A shard answers each query with a result of the same type.
    return value as QueryResultOf<Type>;
  }
}

/**
 * Lists the TTL groups of the keys in the command. A shard checks only listed groups against its
 * ranges of the hash ring, and would create the others even if they now belong to another shard.
 */
function withJoinedGroups(command: RestoreLoadCommand): RestoreLoadCommand {
  const joined = command.keys.flatMap(({ group, time }) =>
    group === null || time === null ? [] : { name: group, ...time },
  );
  const groups = new Map([...joined, ...command.groups].map((each) => [latin1Of(each.name), each]));
  return { ...command, groups: [...groups.values()] };
}

/** Returns a result. Throws unless it has this type. */
function expected<Type extends CommandResult["type"]>(result: CommandResult, type: Type) {
  if (result.type === "upload_lost") {
    const detail =
      "the upload of a large value is not open, for example because the restore was paused or its key has changed; run `flotilla restore` again";
    throw clusterRefuses(detail);
  }
  if (result.type !== type) {
    throw superseded();
  }
  return result as Extract<CommandResult, { type: Type }>;
}

/** Returns the error for a request of an attempt that is not the current one. */
export function superseded(): ServiceError {
  return clusterRefuses(
    "this restore is not in progress: it has not begun or has ended, or another one has taken over; see `flotilla status`",
  );
}

async function count(
  { byShard, ungrouped }: RestoreBatches,
  work: (shard: ShardId, load: RestoreBatch, counts: RestoreCounts) => Promise<void>,
): Promise<RestoreCounts> {
  const counts = { written: 0, unchanged: 0, conflicts: 0, ungrouped };
  await runAll([...byShard], async ([shard, loads]) => {
    for (const load of loads) {
      await work(shard, load, counts);
    }
  });
  return counts;
}

/** Runs `work` with bounded concurrency. After a failure, awaits the running work, then rejects. */
async function runAll<T>(items: readonly T[], work: (item: T) => Promise<void>): Promise<void> {
  const slots = new Semaphore(shardsAtOnce);
  const failures: unknown[] = [];
  const attempt = async (item: T): Promise<void> => {
    if (failures.length === 0) {
      await work(item).catch((error: unknown) => failures.push(error));
    }
  };
  await Promise.all(items.map((item) => slots.run(() => attempt(item))));
  if (failures.length > 0) {
    throw failures[0];
  }
}
