import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { Config } from "../../base/config/config.ts";
import type { ClusterNodeOptions } from "../replicas/node-options.ts";

/** Logs the sentences of `ignoredSettings`, if the node knows the cluster map. */
export function warnOfIgnoredSettings(
  { config, log }: Pick<ClusterNodeOptions, "config" | "log">,
  { map }: { readonly map: ClusterMap | null },
): void {
  if (map !== null) {
    for (const sentence of ignoredSettings(config, map)) {
      log.warn({}, sentence);
    }
  }
}

/**
 * Returns a sentence for each setting of this node that has no effect, because it counts only when
 * a cluster is founded and this cluster has another value.
 */
export function ignoredSettings(
  { given, shards, replicationFactor }: Config,
  map: ClusterMap,
): readonly string[] {
  const shardCount = map.shards.filter(({ tokens }) => tokens.length > 0).length;
  const sentences = [];
  if (given.has("shards") && shards !== shardCount) {
    sentences.push(
      `--shards=${shards} has no effect: this cluster has ${shardCount} shards. \`flotilla shards add\` and \`shards remove\` change that`,
    );
  }
  if (given.has("replicationFactor") && replicationFactor !== map.replicationFactor) {
    sentences.push(
      `--replication-factor=${replicationFactor} has no effect: this cluster keeps ${map.replicationFactor} replicas. \`flotilla replicas set\` changes that`,
    );
  }
  return sentences.map((sentence) => `${sentence}; see docs/sharding.md`);
}
