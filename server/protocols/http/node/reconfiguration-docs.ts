import { reconfigurationSchema } from "../../../../cluster/documents/operations.ts";
import { Type } from "../../../../cluster/documents/schema.ts";
import { mapLimits } from "../../../../cluster/sharding/map-check.ts";
import { isNodeId, NodeId } from "../../../../cluster/types.ts";
import type { Config } from "../../../base/config/config.ts";
import { queryForm, switchParameter, textParameter } from "../forms/query.ts";
import {
  commonParameters,
  commonProblems,
  json,
  problem,
  type RouteDocs,
} from "../kit/route-kit.ts";

/** Returns the query parameters of the routes about reconfigurations. */
export function reconfigurationForms(config: Config) {
  const common = commonParameters(config);
  return {
    plain: queryForm(common),
    vacate: queryForm({
      ...common,
      dry_run: switchParameter("Only show the job that would start now."),
    }),
    transfer: queryForm({
      ...common,
      to: textParameter({
        description: "The new leader, a voter of the shard.",
        allowed: "the id of a node",
        otherwise: null,
        read: (text) => (isNodeId(text) ? NodeId(text) : undefined),
      }),
    }),
  };
}

const strict = { additionalProperties: false };

/** Schema of the body of requests that add shards. */
export const addBody = Type.Object(
  {
    add: Type.Integer({
      minimum: 1,
      maximum: mapLimits.dataShards,
      description: "The number of new shards.",
    }),
  },
  strict,
);

/** Schema of the body of requests that change the replication factor. */
export const factorBody = Type.Object(
  { replication_factor: Type.Integer({ minimum: 1, maximum: mapLimits.replicationFactor }) },
  strict,
);

/** Schema of the leader zones, in a request and in its answer. */
export const zonesBody = Type.Object(
  {
    leader_zones: Type.Array(Type.String({ minLength: 1, maxLength: 64 }), {
      maxItems: mapLimits.leaderZones,
      uniqueItems: true,
      description: "The most preferred zone is first. An empty list ends the preference.",
    }),
  },
  strict,
);

type Rest = Omit<RouteDocs, "id" | "summary" | "tags">;

const started = json("The job. It goes on by itself: see /v1/jobs.", reconfigurationSchema);
const problems = {
  ...commonProblems,
  404: problem("`no_such_node`, `no_such_shard` or `no_such_job`."),
  409: problem("`cluster_refuses`: `detail` says why."),
};
const planned = {
  ...problems,
  200: json("The plan of a dry run.", reconfigurationSchema),
  202: started,
};

function route(id: string, summary: string, rest: Rest): RouteDocs {
  return { id, summary, tags: ["cluster"], ...rest };
}

/** Describes the routes that change shards and the replication factor for OpenAPI. */
export function shardDocs({ vacate: query }: ReturnType<typeof reconfigurationForms>) {
  return {
    addShards: route("addShards", "Add shards, which take their keys from the others", {
      example: { dry_run: true },
      body: { add: 4 },
      query,
      responses: { ...planned, 422: problem("`idempotency_mismatch`.") },
    }),
    removeShard: route("removeShard", "Give the keys of a shard to the others, and remove it", {
      example: { id: 1, dry_run: true },
      query,
      responses: planned,
    }),
    resize: route("setReplicationFactor", "Change the number of replicas of every shard", {
      example: { dry_run: true },
      body: { replication_factor: 1 },
      query,
      responses: planned,
    }),
  };
}

/** Describes the routes about whole machines for OpenAPI. */
export function machineDocs(forms: ReturnType<typeof reconfigurationForms>) {
  const example = { name: "n1" };
  const reconfigurations = (text: string) =>
    json(text, Type.Object({ jobs: Type.Array(reconfigurationSchema) }));
  const vacate = {
    description:
      "No replica moves between the nodes of the machine. After a failure, repeat the request.",
    query: forms.vacate,
    responses: {
      ...problems,
      200: reconfigurations("The plans of a dry run."),
      202: reconfigurations("One job for each node. They go on by themselves: see /v1/jobs."),
    },
  };
  return {
    drain: route("drainMachine", "Drain all nodes of a machine", { ...vacate, example }),
    remove: route("removeMachine", "Remove all nodes of a machine", {
      ...vacate,
      example: { ...example, dry_run: true },
    }),
    undrain: route("undrainMachine", "Undrain all nodes of a machine", {
      example,
      query: forms.plain,
      responses: {
        ...problems,
        200: reconfigurations("The drains and removals that are being cancelled."),
      },
    }),
  };
}

/** Describes the routes about reconfigurations for OpenAPI. */
export function reconfigurationDocs(forms: ReturnType<typeof reconfigurationForms>) {
  const node = { id: "n1" };
  const reconfiguration = { id: 1 };
  return {
    drain: route("drainNode", "Move all replicas away from a node", {
      example: node,
      query: forms.vacate,
      responses: planned,
    }),
    remove: route(
      "removeNode",
      "Move all replicas away from a node, then remove it from the cluster",
      {
        example: { ...node, dry_run: true },
        query: forms.vacate,
        responses: planned,
      },
    ),
    undrain: route(
      "undrainNode",
      "Let a node have replicas again, and cancel its drain or removal",
      {
        example: node,
        query: forms.plain,
        responses: {
          ...problems,
          200: json("Nothing had to be cancelled.", Type.Object({ node_id: Type.String() })),
          202: started,
        },
      },
    ),
    transfer: route("transferShard", "Give the leadership of a shard to another voter", {
      required: ["to"],
      example: { id: 1, to: "n1" },
      query: forms.transfer,
      responses: {
        ...problems,
        202: json(
          "The new leader takes over within seconds.",
          Type.Object({ shard: Type.Integer(), leader: Type.String() }),
        ),
      },
    }),
    list: route("listJobs", "Running jobs and the latest ended ones", {
      responses: {
        ...commonProblems,
        200: json(
          "The jobs, oldest first.",
          Type.Object({ jobs: Type.Array(reconfigurationSchema) }),
        ),
      },
    }),
    show: route("getJob", "One job, or its progress as server-sent events", {
      example: reconfiguration,
      description:
        "With `Accept: text/event-stream`, each step of the job is an event `job`. The stream ends with the job.",
      responses: { ...problems, 200: json("The job.", reconfigurationSchema) },
    }),
    cancel: route("cancelJob", "Cancel a job", {
      example: reconfiguration,
      description:
        "Moves that have not begun are dropped. A move in progress is taken back if that is still possible. Finished moves stay.",
      query: forms.plain,
      responses: { ...problems, 202: started },
    }),
  };
}

/** Describes the route that sets the leader zones for OpenAPI. */
export function zonesDocs(forms: ReturnType<typeof reconfigurationForms>): RouteDocs {
  return route("setLeaderZones", "Name the zones in which leaders should be", {
    body: { leader_zones: [] },
    query: forms.plain,
    responses: {
      ...commonProblems,
      200: json("The zones are stored. Leaders move within seconds.", zonesBody),
      409: problems[409],
    },
  });
}
