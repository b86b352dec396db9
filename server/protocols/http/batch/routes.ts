import type { FastifyRequest } from "fastify";
import type { Compare } from "../../../../storage/commands/commands.ts";
import { latin1Of } from "../../../../storage/disk/key-ranges.ts";
import { type Static, Type } from "../../../../cluster/documents/schema.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { runWork } from "../../../base/runtime/long-work.ts";
import type { DeletionPart } from "../../../data/keyspace/batch.ts";
import type { Operation } from "../../../data/keyspace/operations.ts";
import { jsonBatchResult, jsonTransaction, valueBytesOf } from "./results.ts";
import { fenceOf, idempotencyOfWhole } from "../forms/conditions.ts";
import { batchDocs, txnDocs } from "./docs.ts";
import { type JsonOperation, operationOf, operationSchema } from "./operations.ts";
import { bytesParameter, queryForm, switchParameter } from "../forms/query.ts";
import { sessionHeader } from "../forms/session-token.ts";
import { isReplay, sendJson } from "../kit/responses.ts";
import { callOf, consistencyOf, readParameters, type Routes } from "../kit/route-kit.ts";
import { compareOf, compareSchema } from "./compares.ts";
import { RivalCounts } from "./rival-counts.ts";

/**
 * Adds the routes for several keys. POST /v1/batch runs independent operations. POST /v1/txn makes
 * comparisons, and then runs one of two lists of operations atomically.
 */
export const batchRoutes: Routes = (app, kit) => {
  const { batchBody, txnBody } = bodySchemas(kit.config.batchOperationsMax);
  const form = queryForm(readParameters(kit.config));
  const rivalCounts = new RivalCounts();

  app.post<{ Body: Static<typeof batchBody> }>(
    "/v1/batch",
    { schema: { body: batchBody }, config: { access: "user", docs: batchDocs(form) } },
    async (request, reply) => {
      const query = form.parseUrl(request);
      refuseConditions(request);
      const batch = {
        operations: operationsOf(request.body.operations, "operation"),
        consistency: consistencyOf(query, request.headers),
        fence: fenceOf(request.headers),
        idempotency: idempotencyOfWhole(request),
        deletion: deletionOf(request),
      };
      const answer = await kit.keyspace.batch(batch, callOf(request, query.timeout));
      for (const result of answer.results) {
        if (result.type === "failed") {
          request.exchange.countFailure(result.error);
        }
      }
      request.exchange.holdAnswer(answer.valueBytes);
      await runWork(answer.valueBytes, () => {
        const results = answer.results.map((each) => jsonBatchResult(each, request.id));
        sendJson(reply, request.exchange, 200, { results });
      });
    },
  );

  app.post<{ Body: Static<typeof txnBody> }>(
    "/v1/txn",
    { schema: { body: txnBody }, config: { access: "user", docs: txnDocs(form) } },
    async (request, reply) => {
      const query = form.parseUrl(request);
      refuseConditions(request);
      const { compare = [], success = [], failure = [] } = request.body;
      const compares = compare.map((each, at) => compareOf(each, `compare ${at}`));
      const transaction = {
        type: "transaction",
        compares,
        success: operationsOf(success, "success", comparedIn(compares)),
        failure: operationsOf(failure, "failure"),
        fence: fenceOf(request.headers),
      } as const;
      const call = callOf(request, query.timeout);
      const served = await kit.keyspace.execute(transaction, call, idempotencyOfWhole(request));
      const { result, replayed } = served.value;
      const ran = result.succeeded ? transaction.success : transaction.failure;
      const bytes = result.results.reduce((sum, each) => sum + valueBytesOf(each), 0);
      request.exchange.holdAnswer(bytes);
      if (isReplay(request, replayed)) {
        void reply.header("Flotilla-Replayed", "true");
      }
      const [, session] = sessionHeader(request.headers, { ...served, value: result });
      void reply.type("application/json").header("Flotilla-Session", session);
      const rivals = result.succeeded ? null : countRivals(rivalCounts, compares, request);
      return runWork(bytes, () => {
        const answer = jsonTransaction(served, ran);
        return JSON.stringify(rivals === null ? answer : { ...answer, rivals });
      });
    },
  );
};

/** Counts a failed transaction for its first compared key. See `RivalCounts.add`. */
function countRivals(
  counts: RivalCounts,
  [first]: readonly Compare[],
  { headers }: FastifyRequest,
): number | null {
  const client = headers["flotilla-rival"];
  if (first === undefined || client === undefined) {
    return null;
  }
  return counts.add(first.key, String(client), performance.now());
}

/** Returns the schemas of both bodies, whose lists have at most `max` items. */
function bodySchemas(max: number) {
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
  return { batchBody, txnBody };
}

/** The form of `Flotilla-Deletion`. */
const deletionForm = queryForm({
  prefix: bytesParameter("The prefix of all keys.", Infinity),
  more: switchParameter("Further batches follow."),
});

function deletionOf({ headers }: FastifyRequest): DeletionPart | undefined {
  const header = headers["flotilla-deletion"];
  if (header === undefined) {
    return undefined;
  }
  const { prefix, more } = deletionForm.parse(String(header));
  return { prefix: prefix ?? new Uint8Array(0), hasMore: more };
}

function operationsOf(
  json: readonly JsonOperation[],
  list: string,
  isCompared?: (key: Uint8Array) => boolean,
): readonly Operation[] {
  return json.map((each, at) => operationOf(each, `${list} ${at}`, isCompared));
}

/** Returns a function that tells whether comparisons require a key to be as it was read. */
function comparedIn(compares: readonly Compare[]): (key: Uint8Array) => boolean {
  const names = new Set(
    compares
      .filter(
        ({ target, operator, operand }) =>
          operator === "equal" &&
          operand !== 0 &&
          target !== "exists" &&
          target !== "create_revision",
      )
      .map(({ key }) => latin1Of(key)),
  );
  return (key) => names.has(latin1Of(key));
}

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
