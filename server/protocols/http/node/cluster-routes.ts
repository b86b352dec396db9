import type { FastifyRequest } from "fastify";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import { hashOf } from "../../../../cluster/sharding/routing.ts";
import { isInUse } from "../../../../cluster/sharding/shard-changes.ts";
import { metaShard } from "../../../../cluster/types.ts";
import { counterSchema, jsonKey, keySchema, revisionSchema } from "../forms/json-values.ts";
import { keyOfRequest } from "../forms/keys.ts";
import { splitTarget } from "../forms/percent.ts";
import { queryForm } from "../forms/query.ts";
import {
  commonProblems,
  json,
  key64Parameter,
  type RouteDocs,
  type Routes,
  withKey64,
} from "../kit/route-kit.ts";
import { jsonCluster, jsonLoads } from "../../../base/api/cluster-json.ts";
import { withOldMembers } from "../deprecated/answers.ts";
import { Type } from "../forms/schema.ts";

const standbySchema = Type.Object(
  {
    target: Type.String(),
    chain: Type.String({ description: "The folder of the segments in that target." }),
    applied: Type.Integer({ description: "The last whole segment. 0 while a base is loaded." }),
    applying: Type.Integer({ description: "The last segment that has begun." }),
    point_at: Type.String({ description: "The moment that the last whole segment shows." }),
    lag_ms: Type.Integer({ description: "Its age." }),
    follower_silent_ms: Type.Integer({ description: "Time since `restore --follow` reported." }),
  },
  { description: "Present while the cluster is a standby." },
);

const tags = ["cluster"];
const noForm = queryForm({});
const ringForm = queryForm({ key64: key64Parameter() });
const ring = "/v1/cluster/ring";

/**
 * Adds GET /v1/cluster, which shows the state of the cluster, GET /v1/nodes, which shows the load
 * of each node, GET /v1/cluster/sizes, which counts keys, GET /v1/cluster/tokens, which shows the
 * ring, and GET /v1/cluster/ring/{key}, which shows the shard of a key and its replicas.
 */
export const clusterRoutes: Routes = (app, kit) => {
  const locate = (request: FastifyRequest) => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    const { key64 } = ringForm.parse(query);
    const view = kit.service.cluster();
    const key = keyOfRequest(path, ring, key64);
    const shard = kit.service.ring().shardOf(key);
    const home = view.shards.find(({ id }) => id === shard);
    return withOldMembers(request, ring, {
      ...jsonKey(key),
      shard,
      hash: hashOf(key),
      epoch: String(view.epoch),
      leader: home?.leader ?? null,
      leader_http_address: kit.keyspace.leaderAddressOf(key),
      voters: home?.voters ?? [],
      learners: home?.learners ?? [],
    });
  };
  app.get("/v1/cluster/tokens", { config: { access: "user", docs: tokensDocs } }, (request) => {
    noForm.parse(splitTarget(request.raw.url ?? "").query);
    return jsonTokens(kit.service.map);
  });
  app.get("/v1/cluster", { config: { access: "user", docs: clusterDocs } }, (request) => {
    noForm.parse(splitTarget(request.raw.url ?? "").query);
    const { service, version } = kit;
    const document = jsonCluster(service.cluster(), service.restores.mark);
    const isShared = request.socket.localPort === kit.config.httpSharedPort;
    const own = { flotilla_version: version, ...(isShared && { is_shared_port: true }) };
    return withOldMembers(request, "/v1/cluster", { ...document, ...own });
  });
  app.get("/v1/nodes", { config: { access: "metrics", docs: nodesDocs } }, async (request) => {
    noForm.parse(splitTarget(request.raw.url ?? "").query);
    return jsonLoads(await kit.service.loads());
  });
  app.get(
    "/v1/cluster/sizes",
    { config: { access: "metrics", docs: sizesDocs } },
    async (request) => {
      noForm.parse(splitTarget(request.raw.url ?? "").query);
      const shards = jsonTokens(kit.service.map).shards.filter(({ shard }) => shard !== metaShard);
      const sizes = await kit.service.sizes();
      return {
        shards: shards.map(({ shard }) => ({
          shard,
          key_count: sizes.get(shard)?.keys ?? null,
          size_bytes: sizes.get(shard)?.bytes ?? null,
          is_estimate: sizes.get(shard)?.isLeader === false,
        })),
      };
    },
  );
  app.get(`${ring}/*`, { config: { access: "user", docs: ringDocs } }, locate);
  app.get(ring, { config: { access: "user", docs: withKey64(ringDocs) } }, locate);
};

/** From this answer, a client can compute the shard of every key, and call its leader. */
function jsonTokens(map: Pick<ClusterMap, "epoch" | "shards">) {
  return {
    epoch: String(map.epoch),
    routing: [],
    shards: map.shards
      .filter((shard) => isInUse(shard) && shard.namespace === undefined)
      .map(({ id, tokens }) => ({ shard: id, tokens })),
  };
}

const nodeIds = Type.Array(Type.String());
const epochSchema = counterSchema("Version of the cluster map.");
const leaderSchema = Type.Union([Type.String(), Type.Null()]);

const clusterDocs: RouteDocs = {
  id: "getCluster",
  summary: "Show nodes, shards and leaders, as this node knows them",
  tags,
  responses: {
    ...commonProblems,
    200: json(
      "The cluster.",
      Type.Object({
        cluster_id: Type.String(),
        node_id: Type.String({ description: "The node that answers." }),
        is_shared_port: Type.Optional(
          Type.Boolean({ description: "Present if other nodes answer at this address, too." }),
        ),
        flotilla_version: Type.String({ description: "The release that this node runs." }),
        epoch: epochSchema,
        feature_level: Type.Integer({
          description: "Feature level that every node supports; see docs/upgrade.md.",
        }),
        replication_factor: Type.Integer({ description: "Voters that each shard should have." }),
        leader_zones: Type.Array(Type.String(), {
          description: "The zones in which leaders should be, the most preferred first.",
        }),
        recommendation: Type.Union(
          [
            Type.Object({ add: Type.Integer(), detail: Type.String(), command: Type.String() }),
            Type.Null(),
          ],
          { description: "The advice to add shards, with its reason and its command." },
        ),
        restoring_backup_id: Type.Optional(
          Type.String({ description: "Present while the restore of this backup is incomplete." }),
        ),
        standby: Type.Optional(standbySchema),
        nodes: Type.Array(
          Type.Object({
            node_id: Type.String(),
            http_address: Type.String(),
            peer_address: Type.String(),
            zone: Type.String(),
            machine: Type.String({ description: "The id of the node, unless it has `--machine`." }),
            state: Type.String({
              description:
                "active, draining or dead. Replicas leave nodes that are draining or dead.",
            }),
            role: Type.String({
              description: "voter, or reader: a node that receives every shard and never votes.",
            }),
            is_connected: Type.Boolean(),
            is_banned: Type.Optional(
              Type.Boolean({ description: "Present if a recovery has banned its data directory." }),
            ),
            suspicion: Type.Number({
              description: "Phi-accrual suspicion; 3 means a 0.1 % chance that the node is alive.",
            }),
            round_trip_ms: Type.Union([Type.Number(), Type.Null()]),
            feature_level: Type.Union([Type.Integer(), Type.Null()], {
              description: "The highest level that the node agrees to; null while it is away.",
            }),
          }),
        ),
        shards: Type.Array(
          Type.Object({
            shard: Type.Integer(),
            namespace: Type.Optional(
              Type.String({ description: "Its name, if the shard is one." }),
            ),
            leader: leaderSchema,
            leader_unknown_ms: Type.Integer({
              description:
                "For how long the answering node has not known the leader; 0 if it knows it.",
            }),
            voters: nodeIds,
            learners: nodeIds,
            empty_voters: Type.Array(Type.String(), {
              description:
                "Voters that run without a complete replica, as far as the answering node knows.",
            }),
            local: Type.Union([
              Type.Object({
                role: Type.String(),
                term: counterSchema("Raft term."),
                commit_index: counterSchema("Last committed entry."),
                applied_index: counterSchema("Last applied entry."),
                revision: revisionSchema,
                digest: Type.String({ description: "Equal on all replicas at one index." }),
                lag_entries: Type.Record(Type.Integer()),
                used_bytes: Type.Optional(Type.Integer({ description: "Of a namespace." })),
                quota_bytes: Type.Optional(Type.Integer({ description: "Of a namespace." })),
                is_loading: Type.Optional(
                  Type.Boolean({ description: "A restore or an import fills the namespace." }),
                ),
              }),
              Type.Null(),
            ]),
          }),
        ),
      }),
    ),
  },
};

/** Operations by their duration. */
export const workSchema = Type.Object({
  latency_buckets: Type.Array(Type.Integer(), {
    description:
      "Number of operations that took at most each of latency_bounds; the last number counts all of them.",
  }),
});

const nodesDocs: RouteDocs = {
  id: "listNodes",
  summary: "Show the load of every node",
  description:
    "What each node has done since its process started, and what it uses now. Times and numbers of operations only grow: the difference between two answers is the work between them.",
  tags,
  responses: {
    ...commonProblems,
    200: json(
      "All nodes of the cluster.",
      Type.Object({
        latency_bounds: Type.Array(Type.Number()),
        nodes: Type.Array(
          Type.Object({
            node_id: Type.String(),
            load: Type.Union(
              [
                Type.Object({
                  flotilla_version: Type.Optional(
                    Type.String({ description: "Absent if the node runs 0.3.0 or earlier." }),
                  ),
                  uptime_ms: Type.Number(),
                  event_loop_busy_ms: Type.Number({
                    description:
                      "Busy time of the event loop. If it grows as fast as uptime_ms, the node is saturated.",
                  }),
                  processor_ms: Type.Number({ description: "Processor time of all threads." }),
                  machine_idle_ms: Type.Number({
                    description: "Idle time of all processors of the node's machine.",
                  }),
                  machine_processors: Type.Integer(),
                  majority_ms: Type.Union([Type.Number(), Type.Null()], {
                    description: "Round trip to a majority of voters, in the node's slowest shard.",
                  }),
                  memory_bytes: Type.Integer(),
                  disk: Type.Union([
                    Type.Object({
                      size_bytes: Type.Integer(),
                      free_bytes: Type.Integer(),
                      is_low: Type.Optional(Type.Boolean()),
                      needed_bytes: Type.Optional(
                        Type.Integer({ description: "Free space at which `is_low` ends." }),
                      ),
                    }),
                    Type.Null(),
                  ]),
                  reads: workSchema,
                  writes: workSchema,
                }),
                Type.Null(),
              ],
              { description: "Null if the node does not answer." },
            ),
          }),
        ),
      }),
    ),
  },
};

const sizesDocs: RouteDocs = {
  id: "getSizes",
  summary: "Show the number and the size of the keys in each shard",
  description:
    "After the first request, the leader of each shard counts its keys once, slowly, and then follows the changes. It counts only while requests keep coming. Keys that move to another shard can count twice. Namespaces are not included.",
  tags,
  responses: {
    ...commonProblems,
    200: json(
      "The shards. The figures are null until a node that answers has counted them.",
      Type.Object({
        shards: Type.Array(
          Type.Object({
            shard: Type.Integer(),
            key_count: Type.Union([Type.Integer(), Type.Null()]),
            size_bytes: Type.Union([Type.Integer(), Type.Null()], {
              description: "Keys, values and their metadata in one replica, before compression.",
            }),
            is_estimate: Type.Boolean({ description: "A follower has counted, which may lag." }),
          }),
        ),
      }),
    ),
  },
};

const ringDocs: RouteDocs = {
  id: "locateKey",
  summary: "Find the shard and the nodes of a key",
  example: { key: "greeting" },
  tags,
  query: ringForm,
  responses: {
    ...commonProblems,
    200: json(
      "The shard of the key and who holds it.",
      Type.Object({
        ...keySchema,
        shard: Type.Integer(),
        hash: Type.Union([Type.Integer(), Type.Null()], {
          description: "Position on the ring, from 0 to 2^32 - 1.",
        }),
        epoch: epochSchema,
        leader: leaderSchema,
        leader_http_address: leaderSchema,
        voters: nodeIds,
        learners: nodeIds,
      }),
    ),
  },
};

const tokensDocs: RouteDocs = {
  id: "getTokens",
  summary: "Show the ring, from which a client can compute the shard of every key",
  description:
    "A key belongs to the shard with the first token at or after the xxHash32 of the key, or of its {tag}. `routing` is always empty.",
  tags,
  responses: {
    ...commonProblems,
    200: json(
      "The tokens of all shards.",
      Type.Object({
        epoch: epochSchema,
        routing: Type.Array(
          Type.Object({
            prefix: Type.String(),
            segments: Type.Union([Type.Integer(), Type.Null()]),
            shard: Type.Union([Type.Integer(), Type.Null()]),
          }),
        ),
        shards: Type.Array(
          Type.Object({ shard: Type.Integer(), tokens: Type.Array(Type.Integer()) }),
        ),
      }),
    ),
  },
};
