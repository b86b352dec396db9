import { healthSchema } from "../../../cluster/documents/operations.ts";
import { resultOf } from "../../../cluster/documents/schema.ts";
import type { ClusterHealth, Finding } from "../../../cluster/health/verdict.ts";
import type { Document } from "../../connection/http/wire.ts";

export type { ClusterHealth, Finding };

/** The route that judges the cluster. */
export const healthPath = "/v1/health";

/** Reads the answer of the route. A value of a later release counts as a problem. */
export function healthOf(document: Document): ClusterHealth {
  const answer = resultOf(healthSchema, document);
  const { health, findings } = answer;
  return {
    ...answer,
    health: health === "good" || health === "bad" ? health : "warning",
    findings: findings.map((each) => ({
      ...each,
      severity: each.severity === "risk" || each.severity === "notice" ? each.severity : "problem",
    })),
  };
}
