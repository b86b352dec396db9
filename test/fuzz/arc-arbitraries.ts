import * as fc from "fast-check";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { union } from "../../cluster/sharding/arcs.ts";
import { circle } from "../../cluster/sharding/tokens.ts";
import { LogIndex, Revision, ShardId } from "../../cluster/types.ts";
import { afterTables, type RowPage, transferStages } from "../../storage/commands/arc-commands.ts";
import type { CommandEnvelope, CommandOutcome } from "../../storage/commands/commands.ts";
import type { Query, QueryResult } from "../../storage/commands/queries.ts";
import * as others from "../support/arbitraries.ts";
import * as queries from "../support/query-arbitraries.ts";
import * as large from "./large-arbitraries.ts";

/* Adds arc moves and large values to the values of support/arbitraries.ts. */

const few = <T>(item: fc.Arbitrary<T>) => fc.array(item, { maxLength: 3 });
const is = <T extends string>(type: T) => fc.constant(type);
const count = fc.oneof(fc.nat(3), fc.maxSafeNat());
const bytes = fc.uint8Array({ maxLength: 40 });
const text = fc.string({ unit: "grapheme", maxLength: 20 });
const revision = count.map((number) => Revision(Math.min(number, 2 ** 52)));
const shard = fc.nat(3).map(ShardId);
const hash = fc.nat(circle - 1);
const arcs = few(fc.record({ first: hash, last: hash })).map((some) => union(some, []));
const move = fc.record({ id: count, from: shard, to: shard, arcs });
const cursor = fc.record({ table: fc.nat(afterTables), key: bytes, change: count });
const rows = few(fc.record({ table: fc.nat(45), key: bytes, body: fc.option(bytes) }));
const sum = fc.record({ count, sum: count });
const mark = { position: fc.nat().map(LogIndex), revision };
const rule = fc.oneof(
  fc.record({ type: is("hash"), prefix: text }),
  fc.record({ type: is("segments"), prefix: text, count }),
  fc.record({ type: is("shard"), prefix: text, shard }),
);

/** Most steps have no rules, because a shard refuses any. */
const routing = fc.oneof({ arbitrary: fc.constant([]), weight: 4 }, few(rule));

const released = fc.record(mark);
const past = fc.record({ move, released, activated: fc.option(fc.record({ ...mark, rows: sum })) });
const status = fc.record({
  knowsArcs: fc.boolean(),
  newest: count,
  lastMove: count,
  last: fc.option(past),
  transfer: fc.option(
    fc.record({
      move,
      stage: fc.constantFrom(...transferStages),
      obstacle: fc.option(text),
      changes: count,
      changedBytes: count,
      changedBytesMax: fc.option(count),
      isDraining: fc.boolean(),
      cursor,
      rows: sum,
      keys: count,
      bytes: count,
    }),
  ),
});
const page: fc.Arbitrary<RowPage> = fc.record({
  rows,
  next: cursor,
  isLast: fc.boolean(),
  behindBytes: count,
  sum,
  obstacle: fc.option(text),
});
const asOf = { revision, appliedIndex: mark.position, lastMove: fc.integer({ min: 1 }) };

/** Any step of an arc move. */
export const anyArcEnvelope: fc.Arbitrary<CommandEnvelope> = fc
  .oneof(
    fc.record({ type: is("arcs_open"), move, owned: arcs, routing }),
    fc.record({
      type: is("arcs_store"),
      id: count,
      from: cursor,
      to: cursor,
      rows,
      released: fc.option(released),
    }),
    fc.record({ type: is("arcs_pace"), id: count, bytes: fc.option(count) }),
    fc.record({ type: is("arcs_release"), id: count, change: count }),
    fc.record({
      type: is("arcs_align"),
      seen: count,
      lastMove: count,
      owned: arcs,
      routing,
    }),
    fc.record({ type: is("arcs_cancel"), id: count }),
    fc.record({ type: is("arcs_purge"), id: count, rows, isLast: fc.boolean() }),
  )
  .map((command) => ({ level: newestFeatureLevel, request: null, idempotency: null, command }));

/** Returns one of `added` in a fifth of the cases. */
function besides<T>(usual: fc.Arbitrary<T>, ...added: fc.Arbitrary<T>[]): fc.Arbitrary<T> {
  return fc.oneof({ arbitrary: usual, weight: 4 }, { arbitrary: fc.oneof(...added), weight: 1 });
}

export const anyEnvelope = besides(others.anyEnvelope, anyArcEnvelope, large.anyLargeEnvelope);

export const anyOutcome = besides<CommandOutcome>(
  others.anyOutcome,
  large.anyLargeOutcome,
  fc.record({
    result: fc.oneof(
      fc.record({ type: is("moved") }),
      fc.record({ type: is("arcs"), status, refusal: fc.option(text), rows: fc.option(rows) }),
    ),
    revision,
    replayed: fc.boolean(),
    isAbridged: fc.boolean(),
  }),
);

export const anyQuery = besides<Query>(
  queries.anyQuery,
  large.anyLargeQuery,
  fc.record({
    type: is("arcs"),
    wanted: fc.constantFrom(
      "status" as const,
      "copy" as const,
      "leftovers" as const,
      "past" as const,
    ),
    id: count,
    from: cursor,
  }),
  fc.record({ type: is("holding"), arcs, from: cursor }),
);

export const anyQueryResult = besides<QueryResult>(
  queries.anyQueryResult,
  large.anyLargeQueryResult,
  fc.record({ type: is("moved"), ...asOf }),
  fc.record({
    type: is("arcs"),
    ...asOf,
    status,
    past: few(past),
    page: fc.oneof(page, fc.constant(null)),
  }),
  fc.record({
    type: is("holding"),
    ...asOf,
    status,
    past: few(past),
    owned: fc.option(arcs),
    oldestStamp: fc.option(count),
    page,
  }),
  fc.record({ type: is("get"), ...asOf, record: fc.constant(null) }),
);
