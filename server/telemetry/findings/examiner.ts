import { clusterBodyOf } from "../../../cluster/health/cluster-body.ts";
import { rules } from "../../../cluster/health/findings.ts";
import type {
  ActiveReconfiguration,
  BackupState,
  NodeFacts,
} from "../../../cluster/health/evidence.ts";
import { type ClusterHealth, judge, severityOf } from "../../../cluster/health/verdict.ts";
import { combine, loadsOf, withLoads } from "../../../cluster/health/views.ts";
import {
  isActive,
  isOpen,
  type Reconfiguration,
  progressOf,
} from "../../../cluster/sharding/reconfiguration.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { BackupStatus } from "../../base/api/backups.ts";
import { jsonCluster, jsonLoads } from "../../base/api/cluster-json.ts";
import { shape } from "../../base/api/json-shape.ts";
import type { ClusterService } from "../../base/api/service.ts";
import type { LoadByNode } from "../../routing/node-loads.ts";
import type { Timers } from "../../base/runtime/timers.ts";
import type { Instruments } from "../instruments.ts";
import type { MetricSample } from "../tally.ts";

/** What one node says about itself and about the cluster. */
interface Report {
  /** Its answer to GET /v1/cluster. */
  readonly view: Readonly<Record<string, unknown>>;
  readonly facts: NodeFacts;
}

interface ExaminerOptions {
  readonly nodeId: NodeId;
  readonly service: Pick<ClusterService, "cluster" | "restores" | "operations">;
  /** Returns the loads of all nodes, with their reports. */
  readonly ask: () => Promise<LoadByNode>;
  readonly facts: () => Pick<
    NodeFacts,
    | "incompleteShards"
    | "splitFrom"
    | "newProcesses"
    | "issuers"
    | "isAccessLapsed"
    | "limitedUsers"
    | "reachedLimits"
    | "wrongReplicas"
    | "haltedReplicas"
    | "dueFailures"
  >;
  readonly absentFounders: () => readonly string[];
  readonly backups: () => BackupStatus;
  readonly instruments: Instruments;
  readonly timers: Timers;
}

/** Time for which a scrape waits for silent nodes. Then it shows the previous findings. */
const scrapeMs = 250;

/** Judges the health of the cluster from the reports of all nodes that this node reaches. */
export class HealthExaminer {
  readonly #options: ExaminerOptions;
  /** The verdicts by their rounds, so that callers who share a round also share the work. */
  readonly #verdicts = new WeakMap<LoadByNode, ClusterHealth>();

  constructor(options: ExaminerOptions) {
    this.#options = options;
  }

  report(): Report {
    const { service, instruments, facts } = this.#options;
    return {
      view: jsonCluster(service.cluster(), service.restores),
      facts: { ...measuredFacts(instruments), ...facts() },
    };
  }

  /** Resolves to the verdict within about a second. */
  async examine(): Promise<ClusterHealth> {
    const loads = await this.#options.ask();
    const verdict = this.#verdicts.get(loads) ?? this.#judge(loads);
    this.#verdicts.set(loads, verdict);
    return verdict;
  }

  /** Updates the metric before a scrape. Never rejects. */
  measure(): Promise<void> {
    return new Promise((resolve) => {
      const timer = this.#options.timers.after(scrapeMs, resolve);
      const end = (): void => {
        timer.cancel();
        resolve();
      };
      this.examine().then(end, end);
    });
  }

  #judge(loads: LoadByNode): ClusterHealth {
    const { nodeId, service, absentFounders, backups, instruments } = this.#options;
    const own = this.report();
    const reports = new Map<string, Report>();
    for (const [id, load] of loads) {
      if (id !== nodeId && isReport(load?.report) && load.report.view["epoch"] !== "0") {
        reports.set(id, load.report);
      }
    }
    const viewOf = (id: string, { view }: Report) => ({
      url: id,
      nodeId: id,
      document: clusterBodyOf(view),
    });
    const views = [viewOf(nodeId, own), ...[...reports].map((each) => viewOf(...each))] as const;
    const combined = combine({ views, foreignUrls: [], silences: new Map() });
    // A node that a newer map has removed does not count as unknown.
    const state = withLoads({ ...combined, strangers: [] }, loadsOf(jsonLoads(loads)));
    reports.set(nodeId, own);
    const unreported = state.nodes.flatMap(({ id, isUp }) => (isUp && !reports.has(id) ? id : []));
    const facts = new Map([...reports].map(([id, report]) => [id, report.facts]));
    const verdict = judge({
      state,
      facts,
      unexamined: unreported,
      reconfigurations: service.operations
        .reconfigurations()
        .filter(isActive)
        .map(activeReconfiguration),
      absentFounders: absentFounders(),
      backups: backupState(backups()),
    });
    instruments.standbyLagSeconds.set((state.standby?.lag_ms ?? 0) / 1000);
    for (const [code, rule] of Object.entries(rules)) {
      const { length } = verdict.findings.filter((finding) => finding.code === code);
      instruments.healthFindings.set({ code, severity: severityOf(rule) }, length);
    }
    return { ...verdict, nodeId, unreported };
  }
}

/** Returns the facts that the metrics of this node record. */
function measuredFacts(from: Instruments): Omit<NodeFacts, "incompleteShards" | "splitFrom"> {
  const sum = (samples: readonly MetricSample[]): number =>
    samples.reduce((a, b) => a + b.value, 0);
  const seconds = from.certificateSeconds.samples().map(({ value }) => value);
  const { version, commit } = from.buildInfo.samples()[0]?.shared ?? {};
  return {
    release: commit === "unknown" ? `${version}` : `${version} ${commit}`,
    certificateMs: seconds.length > 0 ? 1000 * Math.min(...seconds) : null,
    damagedReplicas: sum(from.damagedReplicas.samples({})),
    damagedFiles: sum(from.damagedFiles.samples({})),
    digestMismatches: sum(from.digestMismatches.samples()),
    slowSyncMs: 1000 * sum(from.slowSyncSeconds.samples({})),
    lostAuditLines: sum(from.lostLines.samples().filter(({ shared }) => shared["log"] === "audit")),
  };
}

const { number, string, nullish, list, object } = shape;

const hasReportShape = object({
  view: object({}),
  facts: object({
    release: string,
    certificateMs: nullish(number),
    damagedReplicas: number,
    damagedFiles: number,
    digestMismatches: number,
    wrongReplicas: nullish(list(object({ shard: number, difference: string }))),
    haltedReplicas: nullish(
      list(object({ shard: number, index: number, command: string, error: string })),
    ),
    dueFailures: nullish(list(object({ shard: number, error: string }))),
    lostAuditLines: nullish(number),
    slowSyncMs: nullish(number),
    limitedUsers: nullish(list(string)),
    reachedLimits: nullish(list(object({ limit: string, shard: nullish(number) }))),
    incompleteShards: list(number),
    newProcesses: nullish(list(string)),
    splitFrom: list(string),
    issuers: nullish(list(object({ name: string, terms: string, failure: string }))),
  }),
});

/** Returns whether another node has sent a report of the right form. */
export function isReport(value: unknown): value is Report {
  return hasReportShape(value);
}

function activeReconfiguration({
  id,
  kind,
  node,
  waiting,
  moves,
  ring,
}: Reconfiguration): ActiveReconfiguration {
  const shares = ring && progressOf(ring);
  const [done, all] = shares
    ? [shares.shareMoved, shares.share]
    : [moves.filter((move) => !isOpen(move)).length, moves.length];
  return { id, kind, nodeId: node, waiting, progress: all === 0 ? 0 : done / all };
}

function backupState(status: BackupStatus): BackupState {
  const { schedule, last, verified, failure, failuresInRow, continuous } = status;
  const lastFailure = failure && { ...failure, nodeId: failure.node };
  return {
    ...{ schedule, lastBackup: last, lastVerified: verified, lastFailure, failuresInRow },
    ...(continuous && { continuous: { ...continuous, waiting: continuous.obstacle } }),
  };
}
