/** The tests of one feature. Names are paths below test/, without `.test.ts`. */
export interface Feature {
  /** Matches the names of all its tests, for `npm run test:full -- FEATURE`. */
  readonly pattern: RegExp;
  /** Its tests of real programs in the gate: one real cluster, and what only that can show. */
  readonly gate: readonly string[];
}

export const features: Readonly<Record<string, Feature>> = {
  promises: {
    pattern: /^releases\/|release|upgrade|migration|stored-bytes|feature-level|backup\/versions/,
    gate: ["releases/*", "e2e/upgrade", "storage/migration"],
  },
  replication: {
    pattern:
      /^cluster|raft\/|transport\/|^network\/|chaos\/|kill|broken-nodes|outage|restart|lagging|leader|lease|long-log|quiet-links/,
    gate: ["cluster", "e2e/outage-routes", "e2e/outage-commands"],
  },
  durability: {
    pattern:
      /power-loss|crash|corruption|damage|bit-flips|disk|journal|data-directory|deleted-files|wrong-rows|level-|split-keys/,
    gate: [
      "storage/power-loss",
      "storage/crash-points",
      "storage/disk-failures",
      "storage/data-directory",
      "e2e/wrong-rows",
    ],
  },
  membership: {
    pattern:
      /founding|joining|old-copy|sim\/copies|leave|member|placement|balance|can-stop|node\/moves|machines/,
    gate: ["e2e/joining"],
  },
  readers: { pattern: /readers|reader-/, gate: ["e2e/readers"] },
  recovery: {
    pattern: /recovery|last-copy|total-loss|halt/,
    gate: ["e2e/recovery", "e2e/halted-shard"],
  },
  watches: { pattern: /watch|follow\b/, gate: ["e2e/watch", "e2e/watch-crowd"] },
  locks: {
    pattern: /lock|ttl|time-to-live|expiry|holding|fences/,
    gate: ["e2e/locks", "e2e/expiry-upgrade", "client/sliding-expiry"],
  },
  queues: { pattern: /queue/, gate: ["queues/workers-and-nodes-die"] },
  transactions: { pattern: /transaction|bank|serializ/, gate: ["client/transactions/cluster"] },
  resharding: { pattern: /reshard|shard-|-shards|arc-|-moves|resizing/, gate: ["e2e/shard-jobs"] },
  "large-values": { pattern: /large|payload|upload/, gate: ["client/large/library"] },
  namespaces: { pattern: /etcd|namespace|^ecosystem\//, gate: ["etcd/ports"] },
  terraform: { pattern: /terraform/, gate: ["ecosystem/terraform"] },
  backups: {
    pattern: /backup|restore|archive|standby|closed|drill/,
    gate: ["e2e/closed", "e2e/continuous-backup", "e2e/restore"],
  },
  access: {
    pattern: /^security\/|access|audit|token|tls|certificate|tenants/,
    gate: ["e2e/access", "e2e/tenants"],
  },
  command: {
    pattern: /command|^diagnosis\/|transfer|advice|agreement/,
    gate: ["client/command", "client/agreement/agreement", "sim/commands/commands"],
  },
  adapters: { pattern: /adapters/, gate: ["client/adapters/libraries"] },
  testing: { pattern: /^client\/testing/, gate: ["client/testing"] },
  typescript: { pattern: /^client\//, gate: ["client/applications", "client/data-model"] },
  python: { pattern: /python/, gate: ["python/python"] },
  dashboard: { pattern: /dashboard|page\b|pages\b|sign-in/, gate: ["e2e/dashboard"] },
  monitoring: { pattern: /^ops\/|^health\//, gate: ["ops/deploy", "health/limit-reached"] },
  service: { pattern: /daemon|settings-file|log-lines|^linux\//, gate: ["e2e/settings-file"] },
  processes: { pattern: /processes/, gate: ["e2e/processes"] },
  chart: { pattern: /kubernetes|pod-/, gate: ["kubernetes/chart"] },
};
