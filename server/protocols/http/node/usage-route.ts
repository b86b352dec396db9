import { usageSchema } from "../../../../cluster/documents/usage.ts";
import { jsonOf } from "../../../../cluster/documents/schema.ts";
import type { UsageCounts, UserUsage } from "../../../base/api/node-load.ts";
import { refuseQuery } from "../forms/query.ts";
import { commonProblems, json, type RouteDocs, type Routes } from "../kit/route-kit.ts";

/** Adds GET /v1/usage, which adds up the usage of each user on all nodes. */
export const usageRoutes: Routes = (app, kit) => {
  app.get("/v1/usage", { config: { access: "metrics", docs } }, async (request) => {
    refuseQuery(request);
    const nodes = [...(await kit.service.loads("usage"))];
    const byUser = Map.groupBy(
      nodes.flatMap(([, load]) => load?.usage ?? []),
      ({ user }) => user,
    );
    const users = [...byUser].map(([name, parts]) => ({
      name,
      perSecond: sumOf(parts, "perSecond"),
      total: sumOf(parts, "total"),
    }));
    users.sort(
      (a, b) => b.perSecond.operations - a.perSecond.operations || (a.name < b.name ? -1 : 1),
    );
    const unreported = nodes.filter(([, load]) => load?.usage === undefined).map(([id]) => id);
    return jsonOf(usageSchema, { users, unreported });
  });
};

function sumOf(parts: readonly UserUsage[], kind: "perSecond" | "total"): UsageCounts {
  const sum = (name: keyof UsageCounts): number =>
    Math.round(10 * parts.reduce((before, part) => before + part[kind][name], 0)) / 10;
  return {
    operations: sum("operations"),
    inBytes: sum("inBytes"),
    outBytes: sum("outBytes"),
    limited: sum("limited"),
  };
}

const docs: RouteDocs = {
  id: "getUsage",
  summary: "Show the operations and bytes of each user",
  description:
    "The sum of all nodes that answer, with the busiest user first. A node counts from its own start. Without access control, the list is empty.",
  tags: ["cluster"],
  responses: { ...commonProblems, 200: json("The users that have made requests.", usageSchema) },
};
