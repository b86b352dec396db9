import { revisionSchema, Type } from "../../../../cluster/documents/schema.ts";
import { ShardId } from "../../../../cluster/types.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import type { LostShard } from "../../../base/api/recovery.ts";
import { splitTarget } from "../forms/percent.ts";
import { listParameter, numberParameter, queryForm } from "../forms/query.ts";
import { sendJson } from "../kit/responses.ts";
import {
  callOf,
  commonParameters,
  commonProblems,
  json,
  problem,
  type RouteDocs,
  type Routes,
} from "../kit/route-kit.ts";

const nodeIds = (description: string) => Type.Array(Type.String(), description);
const refused = problem("`cluster_refuses`. The detail says what to do.");
const planForm = queryForm({});

const planDocs: RouteDocs = {
  id: "planRecovery",
  summary: "Plan the recovery of shards that have lost their majority",
  tags: ["cluster"],
  description: "Changes nothing, and needs no majority of any shard. See docs/recovery.md.",
  query: planForm,
  responses: {
    ...commonProblems,
    200: json(
      "The plan.",
      Type.Object({
        plan_id: Type.Nullable(Type.String(), "Null if every shard has a majority."),
        bans: nodeIds("Nodes that do not answer. Their data directories would be banned."),
        promotes: nodeIds("Readers that would become voters, because no other node answers."),
        shards: Type.Array(
          Type.Object({
            shard: Type.Integer(),
            survivor: Type.Nullable(
              Type.Object({
                node_id: Type.String(),
                last_term: Type.Counter("Term of its last log entry."),
                last_index: Type.Counter("Index of its last log entry."),
                revision: revisionSchema,
              }),
            ),
            lost_voters: nodeIds("Voters that do not answer or have lost their data."),
            may_lose: Type.String(),
          }),
        ),
        lost_keys: Type.Array(
          Type.Object({
            shard: Type.Integer(),
            share: Type.Number("Their part of the shard's keys, from 0 to 1."),
            may_lose: Type.String(),
          }),
          "Keys that lose more, because survivors have missed their move.",
        ),
        open_transactions: Type.Integer(
          "Open transactions of these shards. They can end half applied.",
        ),
      }),
    ),
    409: refused,
  },
};

const applyDocs: RouteDocs = {
  id: "applyRecovery",
  summary: "Carry out a plan, or continue it after an interruption",
  tags: ["cluster"],
  example: { id: "3fa9c1d2e4b7" },
  description:
    "Bans the nodes that do not answer, and restarts each shard of the plan from its survivor. " +
    "Acknowledged writes can be lost. Refused if the cluster has changed since the plan.",
  responses: {
    ...commonProblems,
    200: json(
      "All shards of the plan have a leader, and their open transactions have ended.",
      Type.Object({
        plan_id: Type.String(),
        banned: nodeIds("Nodes that can return only with an empty data directory."),
        shards: Type.Array(
          Type.Object({ shard: Type.Integer(), node_id: Type.String(), is_empty: Type.Boolean() }),
        ),
      }),
    ),
    409: refused,
  },
};

type Named = { readonly Params: { readonly id: string } };

/** Adds the routes that revive shards after the loss of their majority. */
export const recoveryRoutes: Routes = (app, kit) => {
  const applyForm = queryForm({
    ...commonParameters(kit.config),
    empty: listParameter(
      numberParameter({
        description: "A shard without a survivor, which starts without keys. Can be repeated.",
        otherwise: null,
        min: 0,
        max: 2 ** 31 - 1,
      }),
    ),
  });
  const planning = { config: { access: "admin", docs: planDocs } } as const;
  app.get("/v1/recovery/plan", planning, async (request, reply) => {
    planForm.parse(splitTarget(request.raw.url ?? "").query);
    const plan = await kit.service.recovery.plan();
    const { id, bans, promotes, shards, lostKeys, openTransactions } = plan;
    sendJson(reply, request.exchange, 200, {
      plan_id: id,
      bans,
      promotes,
      shards: shards.map(jsonShard),
      lost_keys: lostKeys.map(({ shard, share, mayLose }) => ({ shard, share, may_lose: mayLose })),
      open_transactions: openTransactions,
    });
  });
  const docs = { ...applyDocs, query: applyForm };
  const applying = { config: { access: "admin", docs } } as const;
  app.post<Named>("/v1/recovery/plans/:id/apply", applying, async (request, reply) => {
    const { timeout, empty } = applyForm.parse(splitTarget(request.raw.url ?? "").query);
    const { id } = request.params;
    if (!/^[0-9a-f]{12}$/.test(id)) {
      throw new ServiceError("bad_request", "that is no id of a plan: run flotilla recover plan");
    }
    const { deadlineMs } = callOf(request, timeout).context();
    await kit.gate.confirmIfPossible(request);
    const { banned, shards } = await kit.service.recovery.apply(id, empty.map(ShardId), deadlineMs);
    sendJson(reply, request.exchange, 200, {
      plan_id: id,
      banned,
      shards: shards.map(({ shard, node, isEmpty }) => ({
        shard,
        node_id: node,
        is_empty: isEmpty,
      })),
    });
  });
};

function jsonShard({ shard, survivor, lostVoters, mayLose }: LostShard) {
  return {
    shard,
    survivor: survivor && {
      node_id: survivor.node,
      last_term: String(survivor.lastTerm),
      last_index: String(survivor.lastIndex),
      revision: String(survivor.revision),
    },
    lost_voters: lostVoters,
    may_lose: mayLose,
  };
}
