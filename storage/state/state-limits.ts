/**
 * Limits on the answers that a shard keeps for retries, and on the results of transactions. They
 * determine the content of the state, so every replica must use the same limits. Production uses
 * `stateLimits`, tests use smaller limits.
 */
export interface StateLimits {
  /**
   * Maximum number of retry windows per shard. Each start of a node that sends requests has a
   * window. The least recently used window is removed first.
   */
  readonly retryWindowsMax: number;
  /**
   * Maximum number of answers in a retry window that the sending node has not acknowledged. Beyond
   * that, the oldest answer is removed, and a retry of its request returns `stale_request`.
   */
  readonly windowAnswersMax: number;
  /** Maximum size of all answers in a retry window, in bytes. */
  readonly windowBytesMax: number;
  /**
   * Maximum size of a kept answer. A larger answer is kept without its records. If it is still too
   * large, it is not kept at all.
   */
  readonly answerBytesMax: number;
  /** Maximum number of idempotency keys of a shard without the feature `kept_answers`. */
  readonly idempotencyKeysMax: number;
  /** Number of log entries for which such a shard keeps an idempotency key. */
  readonly idempotencyEntriesMax: number;
  /**
   * Maximum disk space of the answers that a shard keeps for idempotency keys, in bytes. Beyond
   * that, requests with new idempotency keys are refused.
   */
  readonly answersBytesMax: number;
  /** Minimum time for which the answer for an idempotency key is kept. */
  readonly answersKeptMs: number;
  /**
   * Maximum size of all values in a transaction's result, in bytes. A transaction with a larger
   * result is refused. The limit is much lower than the maximum size of a message between nodes, so
   * the result fits into one message.
   */
  readonly transactionAnswerBytesMax: number;
  /** Maximum number of prepared parts of a shard, and of the decisions that it keeps. */
  readonly openTransactionsMax: number;
  /** Size of the prepared parts of a shard from which it refuses further ones. */
  readonly preparedBytesMax: number;
}

/** Limits that every node uses in production. */
export const stateLimits: StateLimits = {
  retryWindowsMax: 512,
  windowAnswersMax: 4096,
  windowBytesMax: 1024 * 1024,
  answerBytesMax: 32 * 1024,
  idempotencyKeysMax: 100_000,
  idempotencyEntriesMax: 1_000_000,
  answersBytesMax: 256 * 1024 * 1024,
  answersKeptMs: 10 * 60 * 1000,
  transactionAnswerBytesMax: 4 * 1024 * 1024,
  openTransactionsMax: 4096,
  preparedBytesMax: 32 * 1024 * 1024,
};
