import * as fc from "fast-check";
import { LogIndex } from "../../cluster/types.ts";
import type { Query, QueryResult, ScanItem } from "../../storage/commands/queries.ts";
import {
  bytes,
  counted,
  few,
  liveRecord,
  lock,
  revision,
  transaction,
  verdict,
} from "./arbitraries.ts";

/* Random values of the types in storage/commands/queries.ts. */

export const anyQuery: fc.Arbitrary<Query> = fc.oneof(
  fc.record({ type: fc.constant("txn_judge"), part: transaction }),
  fc.record({
    type: fc.constant("txn_recheck"),
    part: transaction,
    marks: few(counted),
    since: counted.map(LogIndex),
  }),
  fc.record({ type: fc.constant("get" as const), key: bytes }),
  fc.record({
    type: fc.constant("get_many" as const),
    keys: fc.array(bytes, { maxLength: 5 }),
    bytesMax: counted,
  }),
  fc.record({
    type: fc.constant("scan" as const),
    start: bytes,
    end: fc.option(bytes),
    limit: counted,
    bytesMax: counted,
    keysOnly: fc.boolean(),
    withGroups: fc.constantFrom(true as const, undefined),
    at: fc.option(revision, { nil: undefined }),
    mode: fc.constantFrom(undefined, "reverse" as const, "count" as const),
    since: fc.option(counted.map(LogIndex), { nil: undefined }),
    sizes: fc.constant(undefined),
  }),
  fc.record({
    type: fc.constant("scan" as const),
    ...{ start: bytes, end: fc.option(bytes), limit: counted, bytesMax: counted },
    ...{ keysOnly: fc.constant(true), withGroups: fc.constant(undefined) },
    at: fc.option(revision, { nil: undefined }),
    mode: fc.constant("count" as const),
    since: fc.option(counted.map(LogIndex), { nil: undefined }),
    sizes: fc.record({ delimiter: bytes, skip: counted, folderBytesMax: counted }),
  }),
  fc.record({ type: fc.constant("lock" as const), lock: bytes }),
  fc.record({
    type: fc.constant("locks" as const),
    prefix: bytes,
    start: fc.option(bytes),
    limit: counted,
  }),
);

const asOf = { revision, appliedIndex: counted.map(LogIndex) };
const item: fc.Arbitrary<ScanItem> = fc.record(
  { key: bytes, record: liveRecord, group: bytes },
  { requiredKeys: ["key", "record"] },
);

const latin1 = bytes.map((each) => Buffer.from(each).toString("latin1"));
const sizes = fc.record({
  bytes: counted,
  folders: few(fc.record({ name: latin1, count: counted, bytes: counted })),
});

export const anyQueryResult: fc.Arbitrary<QueryResult> = fc.oneof(
  fc.record({
    type: fc.constant("txn_judge"),
    ...asOf,
    verdict,
    marks: few(counted),
    isLocked: fc.boolean(),
  }),
  fc.record({ type: fc.constant("txn_recheck"), ...asOf, isUnchanged: fc.boolean() }),
  fc.record({ type: fc.constant("expired"), ...asOf }),
  fc.record({ type: fc.constant("get" as const), ...asOf, record: fc.option(liveRecord) }),
  fc.record({
    type: fc.constant("get_many" as const),
    ...asOf,
    records: fc.array(fc.option(liveRecord), { maxLength: 4 }),
  }),
  fc.record({
    type: fc.constant("scan" as const),
    ...asOf,
    items: fc.array(item, { maxLength: 4 }),
    more: fc.boolean(),
    counted: fc.constant(undefined),
    isUnchanged: fc.constantFrom(true as const, undefined),
  }),
  fc.record({
    type: fc.constant("scan" as const),
    ...asOf,
    items: fc.constant([]),
    more: fc.boolean(),
    counted: fc.record({
      count: counted,
      next: fc.option(bytes),
      sizes: fc.option(sizes, { nil: undefined }),
    }),
    isUnchanged: fc.constantFrom(true as const, undefined),
  }),
  fc.record({ type: fc.constant("lock" as const), ...asOf, lock }),
  fc.record({
    type: fc.constant("locks" as const),
    ...asOf,
    locks: fc.array(fc.record({ name: bytes, lock }), { maxLength: 3 }),
  }),
);
