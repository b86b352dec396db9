import type { ClusterState, HealthEvidence } from "../../../cluster/health/evidence.ts";
import { judge, verdictOf, type Finding, type Verdict } from "../../../cluster/health/verdict.ts";
import { badLinkCounts, unreachedBy, type ReportedView } from "../../../cluster/health/views.ts";
import { healthOf, healthPath, type ClusterHealth } from "../../calls/admin/health.ts";
import type { Caller, CallOptions } from "../../connection/caller.ts";
import { mark } from "../base/output.ts";
import { readCluster } from "./read-cluster.ts";

/** The state of a cluster, and the verdict about it. */
export interface Examination extends Verdict {
  readonly state: ClusterState;
  /** Sentences that say why nodes have not answered, or are not trusted. */
  readonly notes: readonly string[];
}

/** Time that a node has for its verdict. It waits a second for the reports of silent nodes. */
const answerMs = 3000;

/**
 * Returns the verdict of the best informed node, which need not be one of the given ones. If no
 * node gives one, the command judges the views that it has, and reports the nodes as unexamined.
 */
export async function examine(caller: Caller, options: CallOptions = {}): Promise<Examination> {
  const { state, views } = await readCluster(caller, options);
  const answer = await askBest(caller, views);
  const notes = notesOf(state, views);
  const nothing: HealthEvidence = {
    state,
    facts: new Map(),
    unexamined: [],
    reconfigurations: [],
    backups: null,
  };
  if (answer === null) {
    const unexamined = state.nodes.filter(({ isUp }) => isUp).map(({ id }) => id);
    return { ...judge({ ...nothing, unexamined }), state, notes };
  }
  if (state.nodes.length === 0 && !answer.findings.some(({ code }) => code === "node_starting")) {
    // The node has learned of its cluster between the two requests.
    return { ...judge(nothing), state, notes };
  }
  // Only the command knows the addresses that the user has given.
  const added = judge(nothing).findings.filter(({ code }) => code === "foreign_node");
  const { health, isHealthy, summary, findings } =
    added.length === 0 ? answer : verdictOf([...answer.findings, ...added]);
  return { health, isHealthy, summary, findings, state, notes };
}

/**
 * Asks the nodes that are as well informed as the first one, until one answers. If that node
 * lacks reports, its own links may be the reason, so the next two are asked, too.
 */
async function askBest(
  caller: Caller,
  views: readonly ReportedView[],
): Promise<ClusterHealth | null> {
  const faults = badLinkCounts(views);
  const ranks = views.map(({ document, nodeId }) => `${document.epoch} ${faults.get(nodeId)}`);
  const best = views.filter((_, at) => ranks[at] === ranks[0]);
  const ask = ({ url }: ReportedView): Promise<ClusterHealth | null> =>
    caller.direct.askDocument(url, healthPath, answerMs).then(healthOf, () => null);
  for (const [at, view] of best.entries()) {
    const first = await ask(view);
    if (first !== null) {
      const others = first.unreported.length > 0 ? best.slice(at + 1, at + 3) : [];
      return (await Promise.all(others.map(ask))).reduce<ClusterHealth>(
        (a, b) => (b !== null && b.unreported.length < a.unreported.length ? b : a),
        first,
      );
    }
  }
  return null;
}

function notesOf({ nodes }: ClusterState, views: readonly ReportedView[]): readonly string[] {
  const [best] = views;
  const unreached = best === undefined ? [] : unreachedBy(best);
  return nodes.flatMap(({ id, isUp, silence }) => {
    if (unreached.includes(id) && views.some(({ nodeId }) => nodeId === id)) {
      return [`${id} runs, but is cut off from ${best?.nodeId}. Do not trust its view.`];
    }
    return !isUp && silence ? [`${id} does not answer: ${silence}`] : [];
  });
}

/** Returns the summary, the findings and the notes as lines for people. */
export function examinationText({
  health,
  isHealthy,
  summary,
  findings,
  notes,
}: Examination): string {
  const headline = mark(summary, health === "good" && !isHealthy ? "warning" : health);
  return [headline, ...findings.map(findingText), ...notes].join("\n");
}

function findingText({ code, severity, detail, next }: Finding): string {
  const label = { problem: "Problem:", notice: "Notice:", risk: "Risk:" }[severity];
  return `${mark(label, severity === "problem" ? "bad" : "warning")} ${detail} [${code}]\n  Next: ${next}`;
}

/** Returns the verdict as sentences, for the member `verdict` of the JSON output. */
export function sentencesOf({ summary, findings, notes }: Examination): readonly string[] {
  return [summary, ...findings.map(({ detail }) => detail), ...notes];
}
