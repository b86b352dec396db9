import { loadHistorySchema } from "../../../../cluster/documents/cluster.ts";
import type { Static } from "../../../../cluster/documents/schema.ts";
import { loadBoundsMs } from "../../../base/api/node-load.ts";
import type { NodeDiagnostics } from "../../../telemetry/diagnostics.ts";
import type { LoadInterval } from "../../../telemetry/load-history.ts";
import { refuseQuery } from "../forms/query.ts";
import { commonProblems, json, type RouteDocs, type Routes } from "../kit/route-kit.ts";

/** Adds GET /v1/nodes/history, which shows the load of each node during the last hour. */
export function loadHistoryRoutes(diagnostics: NodeDiagnostics): Routes {
  return (app) => {
    app.get("/v1/nodes/history", { config: { access: "metrics", docs } }, async (request) => {
      refuseQuery(request);
      const nodes = [...(await diagnostics.loadHistory())].map(([node, intervals]) => ({
        node_id: node,
        intervals: intervals?.map(jsonInterval) ?? null,
      }));
      const at = new Date().toISOString();
      return { at, latency_bounds: loadBoundsMs, nodes } satisfies Static<typeof loadHistorySchema>;
    });
  };
}

function jsonInterval({ ageMs, durationMs, reads, writes, failed }: LoadInterval) {
  return {
    age_ms: Math.round(ageMs),
    duration_ms: durationMs,
    reads: { latency_buckets: reads.buckets },
    writes: { latency_buckets: writes.buckets },
    failed: { latency_buckets: failed.buckets },
  };
}

const docs: RouteDocs = {
  id: "getLoadHistory",
  summary: "Show the load of every node during the last hour",
  description:
    "The operations that each node has answered, in intervals of about 10 seconds, oldest first. A node keeps them in memory, so it has none from before its start, nor for a time in which it was paused.",
  tags: ["cluster"],
  responses: {
    ...commonProblems,
    200: json("All nodes of the cluster.", loadHistorySchema),
  },
};
