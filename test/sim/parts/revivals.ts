import type { ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { positionAt } from "../../../server/data/watch/positions.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { bytes } from "../node/simulated-door.ts";
import { acquire } from "../transactions/requests.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

const hourMs = 3_600_000;

/** Holds locks for the whole run, and checks what a recovery does to them and to watches. */
export function heldLocks(stage: Stage): Part {
  const { generation, logs, chronicle } = stage;
  const loops = new Loops(stage, stage.random.fork());
  const wanted = Array.from({ length: 8 }, (_, at) => `held${at}${generation.suffix}`);
  const held = new Set<string>();
  /** For each shard, the last position of any replica before a recovery. */
  const positions = new Map<ShardId, number>();
  let highest = 0;
  const lock = async (name: string): Promise<void> => {
    const request = acquire(name, "before", hourMs);
    const ending = await stage.request(
      "locks",
      true,
      ({ keyspace }, call) => keyspace.execute(request, call),
      generation,
    );
    if (ending.type === "done" && ending.value.value.result.type === "lock_held") {
      held.add(name);
      highest = Math.max(highest, ending.value.value.result.token);
    }
  };
  const checkLock = async (name: string): Promise<void> => {
    const shard = stage.informed?.router.shardOf(bytes(name)) as ShardId;
    const isRevived = (logs.revivedMs.get(shard) ?? -1) >= generation.endMs;
    const result = await stage.insist("liveness", ({ keyspace }, call) =>
      keyspace.execute(acquire(name, "after", hourMs), call).then(
        ({ value }) => value.result,
        (error: unknown) =>
          error instanceof ServiceError && error.code === "locked" ? null : Promise.reject(error),
      ),
    );
    const token = result?.type === "lock_held" ? result.token : null;
    // A lock that has moved may have been in a revived shard, or have left it in time.
    const isOpen = generation.isOver && stage.hasMoved;
    check(
      isOpen || (token !== null) === isRevived,
      "only revived shards end locks",
      () => `${name}: ${token}`,
    );
    check(token === null || token > highest, "tokens grow", () => `${token} follows ${highest}`);
    if (isRevived && !isOpen) {
      await checkReset(stage, name, shard, positions.get(shard) ?? 0);
    }
  };
  return {
    isRenewed: true,
    work: () =>
      loops.repeat(
        () => (held.size === 0 ? 5 : 200),
        () => Promise.all(wanted.filter((it) => !held.has(it)).map(lock)),
      ),
    look: () => {
      for (const { shard, machine } of generation.isOver
        ? []
        : stage.nodes.flatMap((it) => [...it.multiRaft.replicas()])) {
        positions.set(
          shard,
          Math.max(positions.get(shard) ?? 0, "position" in machine ? Number(machine.position) : 0),
        );
        highest = Math.max(highest, chronicle.revision);
      }
    },
    stop: loops.stop,
    check: () => Promise.all([...held].map(checkLock)),
  };
}

/** Checks that a watch from before a recovery starts again. */
async function checkReset(
  stage: Stage,
  key: string,
  shard: ShardId,
  position: number,
): Promise<void> {
  const first = await stage.insist("liveness", async ({ watches }) => {
    const abort = new AbortController();
    const [filter, after] = [
      { type: "key", key: bytes(key) } as const,
      new Map([[shard, positionAt(position)]]),
    ];
    for await (const { type } of watches.watch({
      filter,
      after,
      initial: false,
      wantPrevious: false,
      signal: abort.signal,
    })) {
      abort.abort();
      return type;
    }
    return "end";
  });
  check(first === "reset", "old watches reset", () => `${key} continues with ${first}`);
}
