import * as fc from "fast-check";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { LogIndex, Revision } from "../../cluster/types.ts";
import type { Command, CommandEnvelope, CommandOutcome } from "../../storage/commands/commands.ts";
import type { Query, QueryResult } from "../../storage/commands/queries.ts";

/* Random manifests, uploads and chunks. They have few keys and ids, so that commands meet. */

const is = <T extends string>(type: T) => fc.constant(type);
const none = fc.constant(null);
const count = fc.oneof(fc.nat(3), fc.maxSafeNat());
const bytes = fc.uint8Array({ maxLength: 40 });
const revision = count.map((number) => Revision(Math.min(number, 2 ** 52)));
const key = fc.constantFrom("a", "b").map((text) => new TextEncoder().encode(text));
const id = fc.constantFrom("0", "f").map((digit) => digit.repeat(32));
const stage = fc.constantFrom("open", "live", "retired", "garbage", "unknown");
const large = fc.record({
  id,
  sizeBytes: count,
  chunkBytes: count.map((number) => Math.max(1, number)),
  sha256: fc.uint8Array({ minLength: 32, maxLength: 32 }),
});
const content = {
  large,
  value: fc.constant(new Uint8Array(0)),
  contentType: fc.constantFrom("", "text/plain", "video/mp4"),
};
const [upload, chunk] = [
  { key, id },
  { key, id, index: count },
];
const restoring = { attempt: fc.option(fc.nat(1), { freq: 2 }), overwrites: fc.boolean() };
const ttlMs = fc.option(fc.nat());
const stored = {
  ...content,
  createRevision: revision,
  modRevision: revision,
  version: count,
  ttlMs,
};
const live = fc.record({ ...stored, expiresInMs: ttlMs });
const asOf = { revision, appliedIndex: fc.nat().map(LogIndex) };

const command: fc.Arbitrary<Command> = fc.oneof(
  fc.record({
    type: fc.constantFrom("upload_begin", "upload_keep", "upload_abort"),
    ...upload,
    chunks: count,
  }),
  fc.record({ type: is("upload_expire"), ...upload, stage, renewals: count }),
  fc.record({ type: is("upload_forget"), ...upload }),
  fc.record({ type: is("chunk_put"), ...chunk, bytes }),
  fc.record({ type: is("chunk_delete"), ...chunk }),
  fc.record({
    type: is("put"),
    key,
    ...content,
    ttlMs,
    condition: none,
    fence: none,
    wantPrevious: fc.boolean(),
  }),
  fc.record({
    type: is("restore_upload"),
    ...restoring,
    key,
    large,
    contentType: content.contentType,
  }),
  fc.record({
    type: is("restore_load"),
    ...restoring,
    groups: fc.constant([]),
    answers: fc.constant([]),
    keys: fc.array(fc.record({ key, ...content, version: fc.nat(), time: none, group: none }), {
      maxLength: 2,
    }),
  }),
);

/** Any step of an upload, of its collection, or of its restore. */
export const anyLargeEnvelope: fc.Arbitrary<CommandEnvelope> = command.map((each) => {
  return { level: newestFeatureLevel, request: null, idempotency: null, command: each };
});

export const anyLargeOutcome: fc.Arbitrary<CommandOutcome> = fc.record({
  result: fc.oneof(
    fc.record({ type: fc.constantFrom("large_value", "upload_lost") }),
    fc.record({ type: is("delete"), deleted: fc.boolean(), revision, previous: fc.record(stored) }),
  ),
  revision,
  replayed: fc.boolean(),
  isAbridged: fc.boolean(),
});

export const anyLargeQuery: fc.Arbitrary<Query> = fc.oneof(
  fc.record({ type: is("upload"), ...upload }),
  fc.record({ type: is("chunk"), ...chunk }),
);

export const anyLargeQueryResult: fc.Arbitrary<QueryResult> = fc.oneof(
  fc.record({ type: is("upload"), ...asOf, stage }),
  fc.record({ type: is("chunk"), ...asOf, bytes: fc.option(bytes) }),
  fc.record({ type: is("get"), ...asOf, record: live }),
  fc.record({
    type: is("scan"),
    ...asOf,
    items: fc.array(fc.record({ key, record: live }), { maxLength: 3 }),
    more: fc.boolean(),
    counted: fc.constant(undefined),
    isUnchanged: fc.constant(undefined),
  }),
);
