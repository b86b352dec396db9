import { Type } from "../../../../cluster/documents/schema.ts";
import type { NodeInsight } from "../../../telemetry/insight.ts";
import { splitTarget } from "../forms/percent.ts";
import { queryForm } from "../forms/query.ts";
import { commonProblems, json, type RouteDocs, type Routes } from "../kit/route-kit.ts";

const noForm = queryForm({});

/** Returns the route GET /v1/health. It answers even when the node refuses other requests. */
export function healthRoutes(insight: NodeInsight): Routes {
  return (app) => {
    app.get("/v1/health", { config: { access: "metrics", docs } }, async (request, reply) => {
      noForm.parse(splitTarget(request.raw.url ?? "").query);
      const { nodeId, health, isHealthy, summary, findings, unreported } = await insight.health();
      return reply
        .header("cache-control", "no-store")
        .send({ node_id: nodeId, health, is_healthy: isHealthy, summary, findings, unreported });
    });
  };
}

const docs: RouteDocs = {
  id: "getHealth",
  summary: "Show what is wrong with the cluster, and the next steps",
  description:
    "The node asks all nodes that it reaches, and needs no majority. The status is 200 whatever it finds. See docs/health.md.",
  tags: ["cluster"],
  responses: {
    ...commonProblems,
    200: json(
      "The verdict and its findings.",
      Type.Object({
        node_id: Type.String("The node that answers."),
        health: Type.String("bad if keys cannot be used, warning with any other problem, or good."),
        is_healthy: Type.Boolean(
          "Every shard has all its replicas and takes writes, and no job runs.",
        ),
        summary: Type.String(),
        findings: Type.Array(
          Type.Object({
            code: Type.String("A stable name, such as replicas_missing."),
            severity: Type.String("problem, notice or risk."),
            detail: Type.String("One sentence with the figures."),
            next: Type.String("The next step. Commands stand in backticks."),
          }),
        ),
        unreported: Type.Array(
          Type.String(),
          "Running nodes that have sent no report, such as those of earlier releases. Faults that only they know are missing.",
        ),
      }),
    ),
  },
};
