import type { FastifyRequest } from "fastify";
import { canStopSchema } from "../../../../cluster/documents/operations.ts";
import type { Static } from "../../../../cluster/documents/schema.ts";
import { isMachineName } from "../../../../cluster/sharding/machines.ts";
import { isNodeId, NodeId } from "../../../../cluster/types.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { listParameter, queryForm, textParameter } from "../forms/query.ts";
import { sendJson } from "../kit/responses.ts";
import { commonProblems, json, problem, type RouteDocs, type Routes } from "../kit/route-kit.ts";

const form = queryForm({
  id: listParameter(
    textParameter({
      description: "A node. Can be repeated.",
      allowed: "the id of a node",
      otherwise: null,
      read: (text) => (isNodeId(text) ? NodeId(text) : undefined),
    }),
  ),
  machine: listParameter(
    textParameter({
      description: "A machine, which stands for all its nodes. Can be repeated.",
      allowed: "the name of a machine",
      otherwise: null,
      read: (text) => (isMachineName(text) ? text : undefined),
    }),
  ),
});

const docs: RouteDocs = {
  id: "canStopNodes",
  summary: "Whether nodes can be stopped together without an outage",
  tags: ["cluster"],
  example: { id: "n1" },
  description:
    "Needs `id` or `machine`. The answer is true if every shard keeps a majority of its voters. It is valid at this moment only.",
  query: form,
  responses: {
    ...commonProblems,
    200: json("The shards that object, if any.", canStopSchema),
    404: problem("`no_such_node`."),
  },
};

/** Adds GET /v1/nodes/can-stop, for operators and scripts that restart machines. */
export const canStopRoutes: Routes = (app, kit) => {
  const nodesOn = (name: string): readonly NodeId[] => {
    const { nodes } = kit.service.cluster();
    const own = nodes.filter(({ machine }) => machine === name);
    if (nodes.length === 0) {
      throw new ServiceError("starting", "this node does not know the cluster map yet");
    }
    if (own.length === 0) {
      throw new ServiceError("no_such_node", `no node of the cluster is on the machine ${name}`);
    }
    return own.map(({ id }) => id);
  };
  const answer = async (request: FastifyRequest): Promise<Static<typeof canStopSchema>> => {
    const { id, machine } = form.parseUrl(request);
    const ids = [...id, ...machine.flatMap(nodesOn)];
    if (ids.length === 0) {
      throw new ServiceError("bad_request", "name at least one node or machine: ?id=n2&id=n3");
    }
    const { objections, alone } = await kit.service.operations.canStop(ids);
    return { can_stop: objections.length === 0, can_stop_alone: alone, objections };
  };
  app.get("/v1/nodes/can-stop", { config: { access: "metrics", docs } }, async (request, reply) => {
    sendJson(reply, request.exchange, 200, await answer(request));
  });
};
