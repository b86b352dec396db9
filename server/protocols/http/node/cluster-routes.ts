import type { FastifyRequest } from "fastify";
import {
  clusterSchema,
  epochSchema,
  loadsSchema,
  sizesSchema,
  tokensSchema,
} from "../../../../cluster/documents/cluster.ts";
import { type Static, Type } from "../../../../cluster/documents/schema.ts";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import { hashOf } from "../../../../cluster/sharding/routing.ts";
import { isInUse } from "../../../../cluster/sharding/shard-changes.ts";
import { metaShard } from "../../../../cluster/types.ts";
import { jsonKey, keySchema } from "../forms/json-values.ts";
import { keyOfRequest } from "../forms/keys.ts";
import { splitTarget } from "../forms/percent.ts";
import { queryForm, refuseQuery } from "../forms/query.ts";
import {
  commonProblems,
  json,
  key64Parameter,
  type RouteDocs,
  type Routes,
  withKey64,
} from "../kit/route-kit.ts";
import { jsonCluster, jsonLoads } from "../../../base/api/cluster-json.ts";

const tags = ["cluster"];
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
    return {
      ...jsonKey(key),
      shard,
      hash: hashOf(key),
      epoch: String(view.epoch),
      leader: home?.leader ?? null,
      leader_http_address: kit.keyspace.leaderAddressOf(key),
      voters: home?.voters ?? [],
      learners: home?.learners ?? [],
    };
  };
  app.get("/v1/cluster/tokens", { config: { access: "user", docs: tokensDocs } }, (request) => {
    refuseQuery(request);
    return jsonTokens(kit.service.map);
  });
  app.get(
    "/v1/cluster",
    { config: { access: "user", docs: clusterDocs, isForOutages: true } },
    (request) => {
      refuseQuery(request);
      const { service, version } = kit;
      const document = jsonCluster(service.cluster(), service.restores);
      const isShared = request.socket.localPort === kit.config.httpSharedPort;
      const own = { flotilla_version: version, ...(isShared && { is_shared_port: true }) };
      return { ...document, ...own };
    },
  );
  app.get("/v1/nodes", { config: { access: "metrics", docs: nodesDocs } }, async (request) => {
    refuseQuery(request);
    return jsonLoads(await kit.service.loads());
  });
  app.get(
    "/v1/cluster/sizes",
    { config: { access: "metrics", docs: sizesDocs } },
    async (request) => {
      refuseQuery(request);
      const shards = jsonTokens(kit.service.map).shards.filter(({ shard }) => shard !== metaShard);
      const sizes = await kit.service.sizes();
      return {
        shards: shards.map(({ shard }) => ({
          shard,
          key_count: sizes.get(shard)?.keys ?? null,
          size_bytes: sizes.get(shard)?.bytes ?? null,
          is_estimate: sizes.get(shard)?.isLeader === false,
        })),
      } satisfies Static<typeof sizesSchema>;
    },
  );
  app.get(`${ring}/*`, { config: { access: "user", docs: ringDocs } }, locate);
  app.get(ring, { config: { access: "user", docs: withKey64(ringDocs) } }, locate);
};

/** From this answer, a client can compute the shard of every key, and call its leader. */
function jsonTokens(map: Pick<ClusterMap, "epoch" | "shards">): Static<typeof tokensSchema> {
  return {
    epoch: String(map.epoch),
    routing: [],
    shards: map.shards
      .filter((shard) => isInUse(shard) && shard.namespace === undefined)
      .map(({ id, tokens }) => ({ shard: id, tokens })),
  };
}

const clusterDocs: RouteDocs = {
  id: "getCluster",
  summary: "Show nodes, shards and leaders, as this node knows them",
  tags,
  responses: {
    ...commonProblems,
    200: json("The cluster.", clusterSchema),
  },
};

const nodesDocs: RouteDocs = {
  id: "listNodes",
  summary: "Show the load of every node",
  description:
    "What each node has done since its process started, and what it uses now. Times and numbers of operations only grow: the difference between two answers is the work between them.",
  tags,
  responses: {
    ...commonProblems,
    200: json("All nodes of the cluster.", loadsSchema),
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
      sizesSchema,
    ),
  },
};

const nodeIds = Type.Array(Type.String());
const leaderSchema = Type.Nullable(Type.String());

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
        hash: Type.Nullable(Type.Integer(), "Position on the ring, from 0 to 2^32 - 1."),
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
    200: json("The tokens of all shards.", tokensSchema),
  },
};
