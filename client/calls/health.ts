import { healthSchema } from "../../cluster/documents/operations.ts";
import { resultOf } from "../../cluster/documents/schema.ts";
import type { Finding, Verdict } from "../../cluster/health/verdict.ts";
import type { Document } from "../wire.ts";

export type { Finding };

/** The route that judges the cluster. */
export const healthPath = "/v1/health";

/** The health of a cluster, as one node has judged it. */
export interface ClusterHealth extends Verdict {
  readonly nodeId: string;
  /** Running nodes that have sent no report, such as those of earlier releases. */
  readonly unreported: readonly string[];
}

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
