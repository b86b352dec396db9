import {
  type ArcMove,
  type Arcs,
  arcsOf,
  difference,
  union,
} from "../../../../cluster/sharding/arcs.ts";
import type { ClusterMap, MapChange } from "../../../../cluster/sharding/cluster-map.ts";
import {
  isDataShard,
  isPublished,
  lastMoveOf,
} from "../../../../cluster/sharding/shard-changes.ts";
import type { ShardId } from "../../../../cluster/types.ts";
import {
  heldArcs,
  mayDifferFromMap,
  isRefill,
  isUnmoved,
  missedRelease,
  rankOf,
  sourcesOf,
} from "../../../../storage/arcs/holdings.ts";
import type {
  ArcStatus,
  ArcHolding,
  ArcTransfer,
} from "../../../../storage/commands/arc-commands.ts";
import type { MapCommand, MetaOutcome } from "../../../../storage/commands/meta-commands.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { pause } from "../../../base/runtime/timers.ts";
import { type ArcMoverOptions, runArcMove } from "./arc-mover.ts";
import { purge } from "./released-rows.ts";
import { MovePeer } from "./move-peer.ts";
import { endRefill, refill } from "./refill.ts";

/** The parts of a node that align the shards with the map. */
export interface RoundOptions extends ArcMoverOptions {
  readonly map: () => ClusterMap;
  /** Returns the arc move that a reconfiguration has begun, or null. */
  readonly attempt: () => ArcMove | null;
  readonly recoveryFloor: () => number;
  readonly propose: (command: MapCommand) => Promise<MetaOutcome>;
}

type Statuses = ReadonlyMap<ShardId, ArcStatus>;

const mapLookMs = 5;

/**
 * One round of the alignment that storage/arcs/README.md describes. It derives each step from the
 * shards, so several nodes may run rounds at the same time. Throws `ServiceError`s.
 */
export class AlignmentRound {
  readonly #options: RoundOptions;
  readonly #signal: AbortSignal;
  readonly #map: ClusterMap;
  readonly #attempt: ArcMove | null;

  constructor(options: RoundOptions, signal: AbortSignal) {
    this.#options = options;
    this.#signal = signal;
    this.#map = options.map();
    this.#attempt = options.attempt();
  }

  /**
   * Resolves to true if nothing was left to do.
   *
   * @param firstId the lowest id of a move that has certainly begun after the recovery
   */
  async run(firstId: number): Promise<boolean> {
    const attempt = this.#attempt;
    const moving = attempt !== null && attempt.id >= firstId ? [attempt.from, attempt.to] : [];
    if (attempt !== null && moving.length === 0 && !(await this.#decide(attempt))) {
      return false;
    }
    const statuses = new Map<ShardId, ArcStatus>();
    for (const { id, bornOn } of this.#map.shards.filter(isDataShard)) {
      if (bornOn === undefined && !moving.includes(id)) {
        statuses.set(id, await this.#peer(id).status());
      }
    }
    const misaligned = new Map(
      [...statuses].filter(([id, it]) => mayDifferFromMap(this.#map, id, it)),
    );
    // The reconfiguration ends its own move, and compares the rows before it purges them.
    const ownerless = [...statuses].flatMap(([shard, { transfer }]) => {
      const isOfReconfiguration =
        transfer?.move.id === attempt?.id && transfer?.move.to !== transfer?.move.from;
      return transfer === null || isOfReconfiguration ? [] : [{ shard, transfer }];
    });
    if (misaligned.size + ownerless.length === 0) {
      return true;
    }
    if (moving.length === 0) {
      // Nothing is changed before the meta shard has confirmed this node's map.
      await this.#newId();
      await this.#align(misaligned, statuses);
      if (misaligned.size === 0) {
        for (const { shard, transfer } of ownerless) {
          await this.#abandon(shard, transfer);
        }
      }
    }
    return false;
  }

  /**
   * Cancels the reconfiguration's move from before the recovery, or completes it if the donor has
   * released it. Resolves to false if the map has changed.
   */
  async #decide(move: ArcMove): Promise<boolean> {
    const { id, from, to } = move;
    let donor = await this.#peer(from).status();
    if (donor.newest < id || isAt(donor, move, "exporting")) {
      donor = (await this.#peer(from).send({ type: "arcs_cancel", id })).status;
    }
    if (donor.last?.move.id === id && !isPublished(this.#map, move)) {
      const outcome = await this.#change({ type: "moveArcs", move }, this.#map.epoch);
      return outcome.type === "refused";
    }
    if (isAt(donor, move, "released") && isAt(await this.#peer(to).status(), move, "importing")) {
      const control = { onProgress: () => {}, isCancelled: () => false, signal: this.#signal };
      await runArcMove(this.#options, move, { ...control, publish: async () => {} });
    }
    return true;
  }

  /** Resolves to an id that no move has. Throws if arcs have moved since the round began. */
  async #newId(): Promise<number> {
    const { map, attempt, timers } = this.#options;
    const { epoch } = await this.#change({ type: "setReplicas", replicas: [] }, null);
    while (map().epoch < epoch) {
      this.#signal.throwIfAborted();
      await pause(timers, mapLookMs);
    }
    const ringOf = ({ shards }: ClusterMap): string =>
      shards.flatMap(({ id, lastMove }) => (lastMove === undefined ? [] : [id, lastMove])).join();
    if (ringOf(map()) !== ringOf(this.#map) || attempt()?.id !== this.#attempt?.id) {
      throw new ServiceError("overloaded", "arcs have moved during the alignment");
    }
    return epoch - 1;
  }

  /** Gives each of these shards the rows that it lacks, and then the arcs of the map. */
  async #align(misaligned: Statuses, statuses: Statuses): Promise<void> {
    const { shards } = this.#map;
    const holdings = misaligned.size === 0 ? null : await this.#holdings(misaligned, statuses);
    if (holdings === null) {
      return;
    }
    const takers = [...holdings].filter(([shard]) => misaligned.has(shard));
    for (const [shard, holding] of takers) {
      if (!(await this.#refill(shard, holding, holdings))) {
        return;
      }
    }
    // A repeated refill must not find the older source of an arc without the newer one.
    for (const [shard, { status }] of takers.sort(([, a], [, b]) => rankOf(a) - rankOf(b))) {
      const peer = this.#peer(shard);
      await endRefill(peer, await peer.status());
      const lastMove = lastMoveOf(this.#map, shard);
      const now = await this.#give(shard, arcsOf(shards, shard), status.lastMove, lastMove);
      if (mayDifferFromMap(this.#map, shard, now)) {
        return;
      }
    }
  }

  async #refill(shard: ShardId, own: ArcHolding, all: ReadonlyMap<ShardId, ArcHolding>) {
    const { shards } = this.#map;
    // A shard that knows no arcs has served all of them, so older rows must not replace its own.
    const arcs = own.owned === null ? [] : difference(arcsOf(shards, shard), own.owned);
    const sources = sourcesOf(arcs, all).filter((source) => source.shard !== shard);
    const newer = sources.filter((source) => !isUnmoved(all.get(source.shard) ?? own));
    return (
      sources.length === 0 ||
      refill(this.#peer(shard), own.status, {
        arcs,
        outdated: isUnmoved(own)
          ? union(
              newer.flatMap((source) => source.arcs),
              [],
            )
          : [],
        sources,
        peerOf: (other, id) => this.#peer(other, id),
        newId: () => this.#newId(),
        signal: this.#signal,
      })
    );
  }

  /** Replaces the arcs of a shard whose last move is still `seen`. */
  async #give(shard: ShardId, owned: Arcs, seen: number, lastMove: number): Promise<ArcStatus> {
    const peer = this.#peer(shard);
    // The purge gets the shard's newest id. A late end of an earlier move must not end it.
    await peer.send({ type: "arcs_cancel", id: await this.#newId() });
    return (await peer.send({ type: "arcs_align", seen, lastMove, owned, routing: [] })).status;
  }

  /**
   * Reads the shards that may have rows of other shards. Resolves to null if a shard whose arcs
   * differ from the map had to end a move first, or must end a transaction from before the
   * recovery.
   */
  async #holdings(misaligned: Statuses, all: Statuses): Promise<Map<ShardId, ArcHolding> | null> {
    const holdings = new Map<ShardId, ArcHolding>();
    let isReady = true;
    for (const [shard, { lastMove, transfer }] of all) {
      if (!misaligned.has(shard) && transfer?.stage !== "released") {
        continue;
      }
      const holding = await this.#peer(shard).holding();
      const { status, oldestStamp } = holding;
      holdings.set(shard, holding);
      if (status.lastMove !== lastMove) {
        return null;
      }
      if (misaligned.has(shard) && (oldestStamp ?? Infinity) < this.#options.recoveryFloor()) {
        isReady = false;
      } else if (misaligned.has(shard) && status.transfer !== null && !isRefill(status.transfer)) {
        await this.#endMove(shard, holding, status.transfer);
        isReady = false;
      }
    }
    return isReady ? holdings : null;
  }

  /** Ends the move of a shard that disagrees with the map. Keeps rows that may exist only there. */
  async #endMove(shard: ShardId, holding: ArcHolding, transfer: ArcTransfer): Promise<void> {
    const { move, stage, cursor } = transfer;
    if (stage === "released") {
      await this.#give(shard, heldArcs(holding), holding.status.lastMove, rankOf(holding));
      return;
    }
    const hasDonor = stage === "importing" && this.#map.shards.some(({ id }) => id === move.from);
    const donor = hasDonor ? await this.#peer(move.from).read("past") : null;
    const isPurged = donor !== null && !isAt(donor.status, move, "released");
    const released = isPurged ? missedRelease(holding.status, donor.past) : null;
    if (released === null) {
      return this.#abandon(shard, transfer);
    }
    const page = { from: cursor, to: cursor, rows: [] };
    await this.#peer(shard).send({ type: "arcs_store", id: move.id, ...page, released });
  }

  async #abandon(shard: ShardId, { move, stage }: ArcTransfer): Promise<void> {
    const peer = this.#peer(shard, move.id);
    const { status } = await peer.send({ type: "arcs_cancel", id: move.id });
    // The shard disagrees with the map because it released the arcs late.
    if (stage === "released" || !isAt(status, move, "released")) {
      await purge(peer, this.#signal);
    }
  }

  #change(change: MapChange, ifEpoch: number | null): Promise<MetaOutcome> {
    this.#signal.throwIfAborted();
    return this.#options.propose({ type: "change", change, ifEpoch });
  }

  #peer(shard: ShardId, id = 0): MovePeer {
    return new MovePeer(shard, id, this.#options, this.#signal);
  }
}

function isAt({ transfer }: ArcStatus, { id }: ArcMove, stage: ArcTransfer["stage"]): boolean {
  return transfer?.move.id === id && transfer.stage === stage && !isRefill(transfer);
}
