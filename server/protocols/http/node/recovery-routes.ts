import { recoveryPlanSchema, recoveryResultSchema } from "../../../../cluster/documents/backups.ts";
import { jsonOf } from "../../../../cluster/documents/schema.ts";
import { minRevisionMax } from "../../../../cluster/jumps.ts";
import { ShardId } from "../../../../cluster/types.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { jsonKey } from "../forms/json-values.ts";
import { listParameter, numberParameter, queryForm, refuseQuery } from "../forms/query.ts";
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

const refused = problem("`cluster_refuses`. The detail says what to do.");

const planDocs: RouteDocs = {
  id: "planRecovery",
  summary: "Plan the recovery of shards that have lost their majority",
  tags: ["cluster"],
  description: "Changes nothing, and needs no majority of any shard. See docs/recovery.md.",
  responses: {
    ...commonProblems,
    200: json("The plan.", recoveryPlanSchema),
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
      recoveryResultSchema,
    ),
    409: refused,
  },
};

type Named = { readonly Params: { readonly id: string } };

/** Adds the routes that revive shards after the loss of their majority. */
export const recoveryRoutes: Routes = (app, kit) => {
  const shardList = (description: string) =>
    listParameter(numberParameter({ description, otherwise: null, min: 0, max: 2 ** 31 - 1 }));
  const applyForm = queryForm({
    ...commonParameters(kit.config),
    empty: shardList("A shard without a survivor, which starts without keys. Can be repeated."),
    half_loaded: shardList("A shard that may open without all keys of a restore. Can be repeated."),
    min_revision: numberParameter({
      description:
        "The revisions and fencing tokens of the revived shards continue above this one.",
      otherwise: 0,
      min: 0,
      max: minRevisionMax,
    }),
  });
  const planning = { config: { access: "admin", docs: planDocs, isForOutages: true } } as const;
  app.get("/v1/recovery/plan", planning, async (request, reply) => {
    refuseQuery(request);
    const plan = await kit.service.recovery.plan();
    const shards = plan.shards.map(({ survivor, halt, ...lost }) => ({
      ...lost,
      ...(halt && {
        halt: {
          entryIndex: halt.index,
          commandKind: halt.command,
          ...(halt.key && jsonKey(halt.key)),
          exception: halt.error,
          losesAcknowledged: halt.losesAcknowledged,
        },
      }),
      survivor: survivor && { ...survivor, nodeId: survivor.node },
    }));
    const answer = jsonOf(recoveryPlanSchema, { ...plan, planId: plan.id, shards });
    sendJson(reply, request.exchange, 200, answer);
  });
  const docs = { ...applyDocs, query: applyForm };
  const applying = { config: { access: "admin", docs, isForOutages: true } } as const;
  app.post<Named>("/v1/recovery/plans/:id/apply", applying, async (request, reply) => {
    const {
      timeout,
      empty,
      half_loaded: half,
      min_revision: minRevision,
    } = applyForm.parseUrl(request);
    const { id } = request.params;
    if (!/^[0-9a-f]{12}$/.test(id)) {
      throw new ServiceError("bad_request", "that is no id of a plan: run flotilla recover plan");
    }
    const { deadlineMs } = callOf(request, timeout).context();
    await kit.gate.confirmIfPossible(request);
    const choices = { minRevision, halfLoaded: half.map(ShardId) };
    const result = await kit.service.recovery.apply(id, empty.map(ShardId), deadlineMs, choices);
    const shards = result.shards.map((each) => ({ ...each, nodeId: each.node }));
    const answer = jsonOf(recoveryResultSchema, { ...result, planId: id, shards });
    sendJson(reply, request.exchange, 200, answer);
  });
};
