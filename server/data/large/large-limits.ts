/** Sizes and times of large values. Only tests and simulations change them. */
export interface LargeLimits {
  /** Size of the chunks of new uploads. */
  readonly chunkBytes: number;
  /** Number of chunks that one upload or download has in flight. */
  readonly chunksInFlight: number;
  /** Number of chunks that all uploads of a node have in flight. Small writes wait behind them. */
  readonly nodeChunksInFlight: number;
  /** Time after which an unanswered chunk no longer counts toward `nodeChunksInFlight`. */
  readonly slotMs: number;
  /** Number of chunks that an upload of unknown size reserves at first. */
  readonly reservedChunks: number;
  /** Time after which an open upload expires, unless its node renews it. */
  readonly openMs: number;
  /** Time for which the chunks of a replaced value stay, unless a reader renews them. */
  readonly retiredMs: number;
  /** Interval at which a leader checks the uploads of its shard. */
  readonly collectMs: number;
  /** Time between two steps of the sweep for stray chunks. */
  readonly sweepMs: number;
}

/** The limits of a server. */
export const largeLimits: LargeLimits = {
  chunkBytes: 256 * 1024,
  chunksInFlight: 4,
  nodeChunksInFlight: 3,
  slotMs: 1000,
  reservedChunks: 64,
  openMs: 60_000,
  retiredMs: 30_000,
  collectMs: 1000,
  sweepMs: 60_000,
};
