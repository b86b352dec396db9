import type { Declarations } from "./declarations.ts";

/** Declares the metrics of transactions over several shards. */
export function declareTransactions(declare: Declarations) {
  return {
    transactions: declare.counter(
      "transactions_total",
      "Transactions that this node has coordinated, by outcome: committed, read (without locks), refused (by a condition, fence or value), replayed, aborted, unknown. Writing transactions of one shard need no coordinator.",
      ["outcome"],
    ),
    transactionShards: declare.plainHistogram(
      "transaction_shards",
      "Number of shards of these transactions.",
      [1, 2, 4, 8, 16, 32, 64],
    ),
    transactionConflicts: declare.plainCounter(
      "transaction_conflicts_total",
      "Attempts of these transactions that were given up, because another one was in the way.",
    ),
    transactionSteps: declare.counter(
      "transaction_steps_total",
      "Steps of transactions that this node has sent to shards, by result. They do not count as operations.",
      ["step", "result"],
    ),
    transactionResolutions: declare.counter(
      "transaction_resolutions_total",
      "Transactions that this node has ended because their coordinator had left them open, by outcome: committed, aborted. Several nodes can count the same one.",
      ["outcome"],
    ),
    transactionParts: declare.gauge(
      "transaction_open_parts",
      "Transactions that have locked keys of the shard, according to its leader.",
      ["shard"],
    ),
    transactionDecisions: declare.gauge(
      "transaction_open_decisions",
      "Commits that the shard keeps until all other shards have applied them, according to its leader.",
      ["shard"],
    ),
    keyLockAgeSeconds: declare.gauge(
      "key_lock_age_seconds",
      "Age of the oldest key lock of a transaction on the shard, according to its leader. 0 if there is none.",
      ["shard"],
    ),
  };
}
