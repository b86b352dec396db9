import { healthSchema } from "../../../../cluster/documents/operations.ts";
import { jsonOf } from "../../../../cluster/documents/schema.ts";
import type { NodeDiagnostics } from "../../../telemetry/diagnostics.ts";
import { refuseQuery } from "../forms/query.ts";
import { commonProblems, json, type RouteDocs, type Routes } from "../kit/route-kit.ts";

/** Returns the route GET /v1/health. It answers even when the node refuses other requests. */
export function healthRoutes(diagnostics: NodeDiagnostics): Routes {
  return (app) => {
    app.get("/v1/health", { config: { access: "metrics", docs } }, async (request, reply) => {
      refuseQuery(request);
      const health = jsonOf(healthSchema, await diagnostics.health());
      return reply.send(health);
    });
  };
}

const docs: RouteDocs = {
  id: "getHealth",
  summary: "Show what is wrong with the cluster, and the next steps",
  description:
    "The node asks all nodes that it reaches, and needs no majority. The status is 200 whatever it finds. See docs/troubleshooting.md.",
  tags: ["cluster"],
  responses: {
    ...commonProblems,
    200: json("The verdict and its findings.", healthSchema),
  },
};
