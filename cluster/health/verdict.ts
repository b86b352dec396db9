import type { HealthEvidence } from "./evidence.ts";
import { rules } from "./findings.ts";
import type { FindingRule } from "./rule.ts";
import { situationOf } from "./situation.ts";

/** Something that is wrong now (`problem`), is changing (`notice`) or can become wrong (`risk`). */
export interface Finding {
  /** A stable name, such as `replicas_missing`. docs/troubleshooting.md lists all of them. */
  readonly code: string;
  readonly severity: "problem" | "notice" | "risk";
  /** One sentence with the figures. */
  readonly detail: string;
  /** The next step. Commands stand in backticks. */
  readonly next: string;
}

/** The health of a cluster. */
export interface Verdict {
  /** `bad` if keys cannot be used, `warning` with any other problem, and otherwise `good`. */
  readonly health: "good" | "warning" | "bad";
  /** Whether there is no problem, and no notice other than that of a standby. */
  readonly isHealthy: boolean;
  /** The verdict in one sentence. */
  readonly summary: string;
  /** The problems first, then notices, then risks. */
  readonly findings: readonly Finding[];
}

/** The health of the cluster, as one node has judged it. */
export interface ClusterHealth extends Verdict {
  readonly nodeId: string;
  /** Nodes that run, but have sent no report, because they are very busy. */
  readonly unreported: readonly string[];
}

const table: ReadonlyMap<string, FindingRule> = new Map(Object.entries(rules));
const order = ["problem", "notice", "risk"];

/** Returns the severity of the findings of a rule. */
export function severityOf({ level }: FindingRule): Finding["severity"] {
  return level === "outage" ? "problem" : level;
}

/** Applies the table of findings. */
export function judge(evidence: HealthEvidence): Verdict {
  const situation = situationOf(evidence);
  return verdictOf(
    [...table].flatMap(([code, rule]) =>
      rule
        .find(situation)
        .map(([detail, next]) => ({ code, severity: severityOf(rule), detail, next })),
    ),
  );
}

/** Sums up findings. */
export function verdictOf(all: readonly Finding[]): Verdict {
  // Each side of a split misses the other, and any other advice would take a side. A node
  // without a cluster has no evidence for other findings.
  const sole = all.filter(({ code }) => code === "cluster_split" || code === "node_starting");
  const findings = (sole.length > 0 ? sole : all).toSorted(
    (a, b) => order.indexOf(a.severity) - order.indexOf(b.severity),
  );
  const problems = findings.filter(({ severity }) => severity === "problem");
  if (problems.length > 0) {
    const isOutage = problems.some(({ code }) => table.get(code)?.level === "outage");
    const count = problems.length === 1 ? "a problem" : `${problems.length} problems`;
    const summary = `The cluster has ${count}${isOutage ? ", and keys are affected" : ""}.`;
    return { health: isOutage ? "bad" : "warning", isHealthy: false, summary, findings };
  }
  const isHealthy = findings.every(({ severity }) => severity === "risk");
  if (findings.some(({ code }) => code === "standby")) {
    const isSettled = findings.every(
      ({ code, severity }) => severity === "risk" || code === "standby",
    );
    return { health: "good", isHealthy: isSettled, summary: "The cluster is a standby.", findings };
  }
  const summary = isHealthy
    ? "All nodes and shards work."
    : "All keys can be used, but the cluster has not settled.";
  return { health: "good", isHealthy, summary, findings };
}
