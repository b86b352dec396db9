import { type Arcs, arcsOf, areArcs, union } from "../../../cluster/sharding/arcs.ts";
import { type Caller, callJson } from "../../connection/caller.ts";
import { paths, ringOf } from "../../connection/http/wire.ts";
import { exitCodes, refusal } from "../base/failure.ts";
import { type Input, UsageError } from "../base/input.ts";

/** The keys that a recovery has lost: those of some shards, and those of some ranges of hashes. */
export interface LostParts {
  readonly shards: readonly number[];
  readonly arcs: Arcs;
}

/** Reads `--shards` and `--arcs`. Returns null without them. */
export function lostKeysOf(input: Input): LostParts | null {
  const shards = input.text("shards")?.split(",") ?? [];
  if (!shards.every((shard) => /^\d{1,9}$/.test(shard))) {
    throw new UsageError("--shards needs numbers of shards, such as 3,7");
  }
  const arcs = (input.text("arcs")?.split(",") ?? []).map((text) => {
    const [, first, last] = /^(\d+)-(\d+)$/.exec(text) ?? [];
    return { first: Number(first), last: Number(last) };
  });
  if (!arcs.every((arc) => areArcs([arc]))) {
    throw new UsageError("--arcs needs ranges of hashes, as `flotilla recover plan` prints them");
  }
  return shards.length + arcs.length === 0
    ? null
    : { shards: shards.map(Number), arcs: union(arcs, []) };
}

/** Resolves to the hashes of these keys, by the ring that the cluster has now. */
export async function hashesOf(caller: Caller, { shards, arcs }: LostParts): Promise<Arcs> {
  const ring = ringOf(await callJson(caller, "GET", paths.tokens)).shards;
  const owned = shards.flatMap((shard) => {
    const owner = ring.find(({ id, tokens }) => id === shard && tokens.length > 0);
    if (owner === undefined) {
      throw refusal(`the shard ${shard} has no native keys in this cluster`, exitCodes.notFound);
    }
    return arcsOf(ring, owner.id);
  });
  return union(owned, arcs);
}

/** Returns the option that names these hashes. */
export function arcsOption(arcs: Arcs): string {
  return `--arcs ${arcs.map(({ first, last }) => `${first}-${last}`).join()}`;
}
