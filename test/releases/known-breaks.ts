/** A difference to the surface of the previous release that users were told about. */
export interface KnownBreak {
  /** Matches the lines that `surface.test.ts` prints for it. */
  readonly difference: RegExp;
  /** Words of its row under "What to change" in CHANGELOG.md. */
  readonly changelog: string;
  readonly kind?: "surface" | "python";
}

/** The breaks since the previous release. Empty this list when a release is recorded. */
export const knownBreaks: readonly KnownBreak[] = [
  { difference: /^DELETE \/v1\/queues\S* request: \?token/, changelog: "A finish without a token" },
  ...[
    /request: \S*[?.]prev is gone/,
    /^POST \/v1\/txn request: body.compare\[\].(target was .*"mod_revision",|value was .*integer,)/,
  ].map((difference) => ({ difference, changelog: "`prev`, `mod_revision`" })),
  ...[
    /: (flotilla-expires-in|idempotency-replayed) is gone/,
    /^GET \/v1\/cluster\S* answer 200: body.(nodes\[\].id|shards\[\].id|leader_address) is gone/,
    /^GET \/v1\/locks answer 200: body.locks is gone/,
    /^POST \/v1\/kv\S* answer \d+: body.length is gone/,
    /^POST \/v1\/batch answer 200: body.results\[\].(content_type|create_revision|encoding) is/,
    /^POST \/v1\/batch answer 200: body.results\[\].(expires_in_ms|job_state|large|ttl_\w+) is/,
    /^metrics: flotilla_watch_interruptions_total is gone/,
  ].map((difference) => ({ difference, changelog: "A deprecated member, header or metric" })),
  ...[
    /^settings: (--|FLOTILLA_)(watchers.max|watch.(buffer|history).(bytes|events)) is gone/i,
    /^settings: (--|FLOTILLA_)(inflight|log.retained|peer.queue|row.cache|uncommitted).bytes/i,
  ].map((difference) => ({ difference, changelog: "A deprecated flag of memory" })),
  {
    difference: /^settings: (--feature-level|FLOTILLA_FEATURE_LEVEL)/,
    changelog: "`--feature-level` below 8",
  },
];
