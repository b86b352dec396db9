import { compactionSchema } from "../../../../cluster/documents/operations.ts";
import { jsonOf } from "../../../../cluster/documents/schema.ts";
import type { Compactor } from "../../../base/api/compaction.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { refuseQuery } from "../forms/query.ts";
import { sendJson } from "../kit/responses.ts";
import { commonProblems, json, type RouteDocs, type Routes } from "../kit/route-kit.ts";

const path = "/v1/compaction";

/** Adds the routes that start and show a compaction of this node. */
export function compactionRoutes(compactor: Compactor): Routes {
  return (app, kit) => {
    const { nodeId } = kit.config;
    const jsonStatus = () => {
      const { status } = compactor;
      return jsonOf(compactionSchema, { ...status, nodeId, detail: status.failure });
    };
    app.post(path, { config: { access: "admin", docs: startDocs } }, (request, reply) => {
      refuseQuery(request);
      if (request.body !== undefined) {
        throw new ServiceError("bad_request", "a compaction takes no body");
      }
      compactor.start();
      sendJson(reply, request.exchange, 202, jsonStatus());
    });
    app.get(path, { config: { access: "metrics", docs: showDocs } }, (request) => {
      refuseQuery(request);
      return jsonStatus();
    });
  };
}

const startDocs: RouteDocs = {
  id: "startCompaction",
  summary: "Rewrite the files of this node without deleted data",
  description:
    "The node works in the background, and keeps serving. If a compaction is running, another one follows it.",
  tags: ["operations"],
  responses: { ...commonProblems, 202: json("The compaction has begun.", compactionSchema) },
};

const showDocs: RouteDocs = {
  id: "getCompaction",
  summary: "Show the last compaction that was asked of this node",
  tags: ["operations"],
  responses: { ...commonProblems, 200: json("The state of the compaction.", compactionSchema) },
};
