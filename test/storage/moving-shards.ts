import assert from "node:assert/strict";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { type ArcMove, containsKey } from "../../cluster/sharding/arcs.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import {
  type ArcMoveControl,
  type ArcMoveEnd,
  type ArcMoverOptions,
  runArcMove,
} from "../../server/control/reconfiguration/arcs/arc-mover.ts";
import type { ShardRouter } from "../../server/control/reconfiguration/arcs/move-peer.ts";
import type { Command } from "../../storage/commands/commands.ts";
import { decodeQueryResult, encodeQueryResult } from "../../storage/commands/query-codec.ts";
import { latin1Of } from "../../storage/disk/key-ranges.ts";
import { bytes, plain, ShardHarness } from "../support/shard-harness.ts";

const [first, second] = [ShardId(1), ShardId(2)];
/** The lower half of the circle moves. */
const arcs = [{ first: 0, last: 2 ** 31 - 1 }];
const weight = 1;
const shards = [
  { id: first, weight, tokens: [2 ** 32 - 1], voters: [], learners: [] },
  { id: second, weight, tokens: [], voters: [], learners: [] },
];

export const moves = (name: string): boolean => containsKey(arcs, bytes(name));

/** Returns the first name of a series that moves, or that stays. */
export function nameThat(isMoving: boolean, nameAt: (at: number) => string): string {
  for (let at = 0; ; at++) {
    if (moves(nameAt(at)) === isMoving) {
      return nameAt(at);
    }
  }
}

/** Two shards without Raft. The first owns the whole circle. */
export class MovingShards {
  readonly donor: ShardHarness;
  readonly taker: ShardHarness;
  /** Called before each command of the mover. It may throw, like the router. */
  before: (command: Command, shard: ShardHarness) => unknown = () => {};
  readonly sent: { readonly command: Command; readonly shard: ShardHarness }[] = [];
  #id = 0;

  private constructor(donor: ShardHarness, taker: ShardHarness) {
    [this.donor, this.taker] = [donor, taker];
    donor.clusterLevel = taker.clusterLevel = newestFeatureLevel;
  }

  static async create(): Promise<MovingShards> {
    const deadlines = { idleMs: 10_000 };
    return new MovingShards(
      await ShardHarness.create({ shard: first, deadlines }),
      await ShardHarness.create({ shard: second, deadlines }),
    );
  }

  /** Returns the next move of the lower half. */
  plan(isBack = false): ArcMove {
    this.#id += 1;
    return { id: this.#id, from: isBack ? second : first, to: isBack ? first : second, arcs };
  }

  /** The dependencies of a mover. Its map has no move. */
  get options(): ArcMoverOptions {
    const of = (id: ShardId) => (id === first ? this.donor : this.taker);
    const served = { servedBy: NodeId("n1"), stalenessMs: 0 };
    const router: ShardRouter = {
      executeShard: async (shard, command) => {
        await this.before(command, of(shard));
        this.sent.push({ command, shard: of(shard) });
        const [value] = of(shard).apply([plain(command)]);
        assert.ok(value !== undefined);
        return { ...served, shard, value };
      },
      queryShard: async (shard, query) => {
        const value = decodeQueryResult(encodeQueryResult(await of(shard).machine.query(query)));
        return { ...served, shard, value };
      },
    };
    const timers = {
      after: (_ms: number, run: () => void) => {
        const timer = setImmediate(run);
        return { cancel: () => clearImmediate(timer) };
      },
    };
    return { router, map: () => ({ shards }), clock: () => 0, timers };
  }

  run(move = this.plan(), control: Partial<ArcMoveControl> = {}): Promise<ArcMoveEnd> {
    return runArcMove(this.options, move, {
      publish: () => Promise.resolve(),
      onProgress: () => {},
      isCancelled: () => false,
      signal: new AbortController().signal,
      ...control,
    });
  }

  /** Runs `act` once, before the first command of this type. */
  once(type: Command["type"], act: () => unknown): void {
    this.before = (command) => {
      if (command.type === type) {
        this.before = () => {};
        return act();
      }
      return undefined;
    };
  }
}

/** Returns the keys that a list of the shard shows, with their values and revisions. */
export async function listed(shard: ShardHarness): Promise<readonly string[]> {
  const range = { start: bytes(""), end: null, limit: 1e6, bytesMax: 1e9, keysOnly: false };
  const result = await shard.machine.query({ type: "scan", ...range });
  assert.ok(result.type === "scan");
  return result.items.map(({ key, record: { value, modRevision, createRevision, version } }) =>
    [latin1Of(key), latin1Of(value), modRevision, createRevision, version].join(" "),
  );
}

/** Returns the numbers of the tables in which a shard has rows. */
export async function tablesOf(shard: ShardHarness): Promise<readonly number[]> {
  await shard.persist();
  return [...new Set((await shard.rows()).map((row) => parseInt(row.slice(0, 2), 16)))];
}
