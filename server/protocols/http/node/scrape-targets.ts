import { Type } from "../../../../cluster/documents/schema.ts";
import { schemeOf } from "../../../base/config/access.ts";
import { refuseQuery } from "../forms/query.ts";
import { sendJson } from "../kit/responses.ts";
import { commonProblems, json, type RouteDocs, type Routes } from "../kit/route-kit.ts";

const docs: RouteDocs = {
  id: "listScrapeTargets",
  summary: "The nodes of the cluster, in the format of Prometheus' http_sd_configs",
  tags: ["cluster"],
  responses: {
    ...commonProblems,
    200: json(
      "One entry for each node.",
      Type.Array(
        Type.Object({
          targets: Type.Array(Type.String()),
          labels: Type.Record(Type.String()),
        }),
      ),
    ),
  },
};

/**
 * Adds GET /v1/nodes/targets, from which Prometheus learns which nodes to scrape. So Prometheus
 * finds nodes that join, and forgets nodes that were removed.
 */
export const scrapeTargetRoutes: Routes = (app, kit) => {
  app.get("/v1/nodes/targets", { config: { access: "metrics", docs } }, (request, reply) => {
    refuseQuery(request);
    const { nodes } = kit.service.cluster();
    const scheme = schemeOf(kit.config);
    // An ordinary label would be part of a target's identity. Two nodes that disagree about a
    // machine would then make Prometheus scrape one node twice.
    const targets = nodes.map(({ id, httpAddress, machine }) => {
      const labels = { instance: id, __meta_flotilla_machine: machine, __scheme__: scheme };
      return { targets: [httpAddress], labels };
    });
    sendJson(reply, request.exchange, 200, targets);
  });
};
