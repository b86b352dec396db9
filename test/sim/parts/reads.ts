import { containsKey } from "../../../cluster/sharding/arcs.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import { make } from "../../support/shard-harness.ts";
import type { Part } from "../engine/part.ts";
import { agree } from "../engine/closing.ts";
import type { Stage } from "../engine/stage.ts";
import { bytes } from "../node/simulated-door.ts";
import { Readers } from "../resharding/readers.ts";
import { get } from "../transactions/requests.ts";
import { Loops } from "./loops.ts";

/** Clients that list keys, and that read by session or from any replica. */
export function reads(stage: Stage): Part {
  const { time, chronicle, count, generation } = stage;
  const random = stage.random.fork();
  const loops = new Loops(stage, random);
  const stones: string[] = [];
  const shared = { time, random, chronicle, count, stones, suffix: generation.suffix };
  const readers = new Readers({ ...shared, asking: stage.clientsOf("keys") });
  return {
    isRenewed: true,
    prepare: async () => {
      if (!stage.parts.some((part) => part.holdsClients?.())) {
        // Large stones make a copy take several pages.
        const value = "s".repeat(random.chance(0.1) ? 30_000 : 10);
        stones.push(...Array.from({ length: 20 }, (_, at) => `stone${at}`));
        const put = (key: string) =>
          stage.insist("liveness", ({ keyspace }, call) =>
            keyspace.execute(make.put(key, value), call),
          );
        await Promise.all(stones.map(put));
        await (stage.scenario.oldNodes === 0 ? agree(stage) : time.pause(300));
      }
    },
    work: () => {
      loops.repeat(120, () => readers.listSome());
      loops.repeat(50, () => readers.useSession());
      if (stones.length > 0) {
        loops.repeat(15, () => readers.readStone());
      }
    },
    stop: loops.stop,
    check: async () => {
      const list = () => readers.list("", 1000, { type: "linearizable" });
      await stage.until("lists", async () =>
        generation.isOver || (await list()) ? null : "it fails",
      );
    },
  };
}

/**
 * Clients that write and read the same keys before, during and after recoveries. Whenever a move
 * begins or a shard returns, they write many moving keys at once, because these moments are short.
 */
export function writers(stage: Stage): Part {
  const { time, chronicle } = stage;
  const random = stage.random.fork();
  const loops = new Loops(stage, random);
  const keyCount = random.pick([8, 60, 1000]);
  let [numbers, bursts, isWorking] = [0, 6, false];
  const ask = <T>(writes: boolean, run: (keyspace: Keyspace, call: Call) => Promise<T>) =>
    stage.request("keys", writes, ({ keyspace }, call) => run(keyspace, call));
  /** Keys of the latest arc move. */
  let moving: readonly string[] = [];
  const anyKey = (): string => `w${random.between(1, keyCount)}`;
  const write = async (key = anyKey()): Promise<void> => {
    const request = random.chance(0.1) ? make.delete(key) : make.put(key, `w.${++numbers}`);
    await ask(true, (keyspace, call) => keyspace.execute(request, call));
  };
  const read = async (): Promise<void> => {
    const [key, sinceMs] = [anyKey(), time.now];
    const ending = await ask(false, (all, call) =>
      all.query(get(key), { type: "linearizable" }, call),
    );
    if (ending.type === "done") {
      const { record } = ending.value.value;
      chronicle.checkKey("linearizable", key, record && { ...record, key: bytes(key) }, sinceMs);
    }
  };
  const burst = (withinMs: number): void => {
    for (let left = isWorking ? 16 : 0; left > 0; left--) {
      loops.once(random.next() * withinMs, () =>
        write(moving.length > 0 && left > 4 ? random.pick(moving) : anyKey()),
      );
    }
  };
  return {
    work: () => {
      isWorking = true;
      loops.repeat(20, () => loops.once(0, random.chance(0.7) ? write : read));
    },
    onStep: ({ shard, command }) => {
      if (command?.type === "arcs_open" && command.move.from === shard && bursts-- > 0) {
        const { arcs } = command.move;
        moving = Array.from({ length: 200 }, (_, at) => `w${at + 1}`).filter((key) =>
          containsKey(arcs, bytes(key)),
        );
        burst(random.pick([3, 10, 10, 40]));
      }
    },
    onRevival: () => burst(random.pick([20, 20, 200, 800])),
    stop: loops.stop,
  };
}
