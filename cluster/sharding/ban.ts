import { ruleChanges } from "../feature-level.ts";
import { metaShard, type NodeId, recoveryJump, type ShardId } from "../types.ts";
import type { ClusterMap, MapResult, NodeRecord, ShardRecord } from "./cluster-map.ts";
import { machineOf } from "./machines.ts";
import { whatIsWrongBesideTokens } from "./map-check.ts";
import { isReader } from "./readers.ts";

const mark = "banned-";
const instanceIdLengthMax = 64;

/**
 * Returns the instance id that the map records in place of a banned one. No data directory has this
 * id, so the node counts as one whose directory is lost, and a new directory can take its place.
 */
export function bannedId(instanceId: string): string {
  return `${mark}${instanceId}`.slice(0, instanceIdLengthMax);
}

/** Returns whether a recovery has banned the data directory of a node, and no other has come. */
export function isBanned({ instanceId }: Pick<NodeRecord, "instanceId">): boolean {
  return instanceId.startsWith(mark);
}

/** The change of the cluster map with which a recovery begins. */
export interface Ban {
  /** Instances that stay. All others are banned, even those that the plan did not know. */
  readonly alive: readonly string[];
  /** The shards that are revived, each with the node on which it starts again. */
  readonly shards: readonly { readonly shard: ShardId; readonly node: NodeId }[];
}

/**
 * Returns the map in which the lost data directories are banned and have no replicas. Groups then
 * have too few voters, and grow again like the groups of a cluster that gets more nodes.
 *
 * A shard that is revived on a reader moves its vote to another node. If only readers have
 * survived, they all become voters.
 */
export function banLost(map: ClusterMap, { alive, shards }: Ban): MapResult {
  const promoted = promotedReaders(map.nodes.filter((node) => alive.includes(node.instanceId)));
  const nodes = map.nodes.map((node): NodeRecord => {
    if (alive.includes(node.instanceId) || isBanned(node)) {
      return promoted.includes(node.id) ? asVoter(node) : node;
    }
    return { ...node, instanceId: bannedId(node.instanceId), state: "dead" };
  });
  const staying = nodes.filter((node) => !isBanned(node));
  const survivors = new Map(shards.map(({ shard, node }) => [shard, node]));
  const next: ClusterMap = {
    ...map,
    // If the meta shard is revived, the lost nodes may know maps that the survivors do not.
    epoch: map.epoch + (survivors.has(metaShard) ? recoveryJump : 1),
    featureLevel: Math.max(map.featureLevel, ruleChanges.recovery),
    nodes,
    shards: map.shards.map((shard) => placed(shard, staying, survivors.get(shard.id))),
  };
  const reason = whatIsWrongBesideTokens(next);
  return reason === null ? { type: "ok", map: next } : { type: "refused", reason };
}

/** Returns the readers that a recovery with these survivors makes voters. */
export function promotedReaders(survivors: readonly NodeRecord[]): readonly NodeId[] {
  return survivors.every(isReader) ? survivors.map(({ id }) => id) : [];
}

function asVoter({ role: _, ...node }: NodeRecord): NodeRecord {
  return node;
}

function placed(shard: ShardRecord, nodes: readonly NodeRecord[], survivor?: NodeId): ShardRecord {
  const staying = nodes.map(({ id }) => id);
  const voting = nodes.filter((node) => !isReader(node)).map(({ id }) => id);
  const first = survivor === undefined ? [] : [survivor];
  // If the survivor's vote was moving to another node of its machine, that move is undone.
  const back = nodes.find(({ id }) => id === survivor && !shard.voters.includes(id));
  const rival = nodes.find(
    (node) =>
      back !== undefined &&
      !isReader(back) &&
      shard.voters.includes(node.id) &&
      machineOf(node) === machineOf(back),
  );
  const kept = shard.voters.filter((id) => id !== rival?.id);
  const wanted = [...new Set([...first, ...kept])].filter((id) => voting.includes(id));
  // A shard that was moving to a lost node has no voter left. Its leader moves it to any other.
  const voters = (wanted.length > 0 ? wanted : voting.slice(0, 1)).slice(0, shard.voters.length);
  const learners = staying.filter(
    (id) => !voters.includes(id) && (shard.id === metaShard || shard.learners.includes(id)),
  );
  const { bornOn: _, ...born } = shard;
  return { ...born, voters, learners };
}
