import type { FastifyRequest } from "fastify";
import Type, { type Static } from "typebox";
import type { IdempotencyKey } from "../../../storage/commands/commands.ts";
import { ServiceError } from "../../api/errors.ts";
import { runWork } from "../../runtime/long-work.ts";
import { BatchRunner } from "./batch.ts";
import { idempotencyKeyOf, idempotencyOf } from "../forms/conditions.ts";
import { fenceOn } from "../forms/fences.ts";
import { fenced } from "./fenced.ts";
import { batchDocs, txnDocs } from "./docs.ts";
import { operationOf, operationSchema } from "./operations.ts";
import { splitTarget } from "../forms/percent.ts";
import { queryForm } from "../forms/query.ts";
import { sendJson } from "../kit/responses.ts";
import { contextOf, readParameters, type Routes } from "../kit/route-kit.ts";
import { compareSchema, runTransaction } from "./transaction.ts";

/**
 * Adds the routes for several keys. POST /v1/batch runs independent operations. POST /v1/txn makes
 * comparisons, and then runs one of two lists of operations atomically on one shard.
 */
export const manyRoutes: Routes = (app, kit) => {
  const { batchOperationsMax: max } = kit.config;
  const operations = Type.Array(operationSchema, { maxItems: max });
  const batchBody = Type.Object({ operations }, { additionalProperties: false });
  const txnBody = Type.Object(
    {
      compare: Type.Optional(Type.Array(compareSchema, { maxItems: max })),
      success: Type.Optional(operations),
      failure: Type.Optional(operations),
    },
    { additionalProperties: false },
  );
  const form = queryForm(readParameters(kit.config));

  app.post<{ Body: Static<typeof batchBody> }>(
    "/v1/batch",
    { schema: { body: batchBody }, config: { access: "user", docs: batchDocs(form) } },
    async (request, reply) => {
      const query = form.parse(splitTarget(request.raw.url ?? "").query);
      refuseConditions(request);
      const batch = request.body.operations.map((each, at) =>
        operationOf(each, `operation ${at}`, kit.config),
      );
      const context = contextOf(kit, request, query.timeout);
      const runner = new BatchRunner(kit, request, query, context, idempotencyFor(request));
      await kit.service.started(context);
      const written = batch.filter(({ type }) => type !== "get").map(({ key }) => key);
      const fence = fenceOn(kit.service, request.headers, written);
      const endsClaim = batch.some(
        ({ type, key }) =>
          type === "delete" && fence !== null && Buffer.compare(key, fence.lock) === 0,
      );
      if (endsClaim && written.length > 1) {
        throw new ServiceError(
          "bad_request",
          "deleting the key of the fence ends its claim, and the other writes could fail: use /v1/txn",
        );
      }
      const results = await runner.run(batch.map((each) => fenced(each, fence)));
      request.exchange.holdAnswer(runner.answerBytes);
      await runWork(runner.answerBytes, () => sendJson(reply, request.exchange, 200, { results }));
    },
  );

  app.post<{ Body: Static<typeof txnBody> }>(
    "/v1/txn",
    { schema: { body: txnBody }, config: { access: "user", docs: txnDocs(form) } },
    async (request, reply) => {
      const query = form.parse(splitTarget(request.raw.url ?? "").query);
      refuseConditions(request);
      const { compare = [], success = [], failure = [] } = request.body;
      const { replayed, answer } = await runTransaction({
        kit,
        request,
        json: { compare, success, failure },
        context: contextOf(kit, request, query.timeout),
        idempotency: idempotencyFor(request),
      });
      if (replayed) {
        void reply.header("flotilla-replayed", "true");
      }
      void reply.type("application/json");
      return answer;
    },
  );
};

/**
 * Refuses `If-Match` and `If-None-Match`, which apply to a single key. If they were ignored, a
 * write could succeed that the client wanted to prevent.
 */
function refuseConditions({ headers }: FastifyRequest): void {
  if (headers["if-match"] !== undefined || headers["if-none-match"] !== undefined) {
    throw new ServiceError(
      "bad_request",
      "If-Match and If-None-Match are for one key; here each operation has its own if_match or if_none_match in the body",
    );
  }
}

function idempotencyFor(request: FastifyRequest): IdempotencyKey | null {
  if (idempotencyKeyOf(request.headers) === null) {
    // Writing the whole body as JSON again would take milliseconds.
    return null;
  }
  return idempotencyOf({
    socket: request.raw.socket,
    method: request.method,
    target: request.raw.url ?? "",
    headers: request.headers,
    body: Buffer.from(JSON.stringify(request.body)),
  });
}
