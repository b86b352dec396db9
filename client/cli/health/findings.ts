import type { BackupStatus } from "../../calls/backups.ts";
import {
  copiesOf,
  disagreements,
  isDrained,
  judge,
  lagging,
  lossSentences,
  namespaceTroubles,
  shardNames,
  supports,
  unfinishedUpgrade,
  type ClusterState,
  type NodeState,
} from "../cluster.ts";
import { sizeText, timeText } from "../output.ts";
import { shrinkAdvice } from "./namespaces.ts";

/** Something that is wrong now (`problem`) or can become wrong (`risk`), and the next step. */
export interface Finding {
  readonly severity: "problem" | "risk";
  readonly detail: string;
  readonly next: string;
}

/** Everything that `doctor` has learned about a cluster. */
export interface Evidence {
  readonly state: ClusterState;
  readonly backups: BackupStatus | null;
  /** The metrics of each node that has sent them, in the text format of Prometheus. */
  readonly metrics: ReadonlyMap<string, string>;
}

const dayMs = 86_400_000;
/** These limits equal those of the alerts in deploy/prometheus. */
const freeShareMin = 0.2;
const certificateMsMin = 14 * dayMs;
const manualBackupMsMax = 2 * dayMs;

const problem = (detail: string, next: string): Finding => ({ severity: "problem", detail, next });
const risk = (detail: string, next: string): Finding => ({ severity: "risk", detail, next });

/** Returns what is wrong or risky, the problems first. */
export function diagnose({ state, backups, metrics }: Evidence): readonly Finding[] {
  const upgrade = unfinishedUpgrade(state);
  return [
    ...outages(state),
    ...namespaceTroubles(state),
    ...state.nodes.flatMap((node) => nodeFindings(node, state)),
    ...disagreements(state).map((detail) =>
      problem(
        detail,
        "If all nodes run, check the network between them, and --endpoints. Then run `flotilla status`.",
      ),
    ),
    ...[...metrics].flatMap(([id, text]) => metricFindings(id, text, state)),
    ...waitingJobs(metrics),
    ...(upgrade === null ? mixedBuilds(metrics) : [risk(upgrade.detail, upgrade.next)]),
    ...layoutRisks(state),
    ...backupFindings(backups, state),
  ].sort((a, b) => a.severity.localeCompare(b.severity));
}

function outages(state: ClusterState): readonly Finding[] {
  const loss = lossSentences(state);
  const [restore = ""] = judge(state).sentences;
  return [
    ...(state.restoringBackupId === undefined
      ? []
      : [problem(restore, "Wait for `flotilla restore` to end, or run it again.")]),
    ...(loss.length === 0
      ? []
      : [problem(loss.join(" "), "Bring the nodes back. `flotilla shards` lists the replicas.")]),
  ];
}

function nodeFindings(node: NodeState, cluster: ClusterState): readonly Finding[] {
  const { views = [] } = cluster;
  const { id, isUp, isCutOff, state, load, silence, address } = node;
  const found: Finding[] = [];
  const drained = isDrained(node, cluster);
  const release = `\`flotilla undrain ${id}\`, or \`flotilla remove ${id}\` if it is no longer needed.`;
  if (drained && !isUp && !isCutOff) {
    const detail = `${id} is drained and not reachable. No shard needs it.`;
    return [risk(detail, `Start it and run ${release}`)];
  }
  if (node.role === "reader" && !isUp && !isCutOff) {
    const detail = `The reader ${id} is not reachable. Writes do not depend on it.`;
    return [risk(detail, `Start or resume it, or run \`flotilla remove ${id}\`.`)];
  }
  if (!isUp && !isCutOff) {
    // A removal needs a majority of every shard of the node.
    const remedy = lossSentences(cluster).length > 0 ? "recover plan" : `remove ${id}`;
    const lost = supports(cluster, "jobs")
      ? ` If it is gone for good, run \`flotilla ${remedy}\`.`
      : "";
    found.push(
      problem(
        `${id} is not reachable${silence ? ` (${silence})` : ""}.`,
        `Read its log, and start or resume it.${lost}`,
      ),
    );
  } else if (!views.some(({ nodeId }) => nodeId === id)) {
    found.push(
      risk(
        `${id} works for other nodes, but was not examined: it does not answer at ${address}.`,
        "Run `flotilla doctor --endpoints LIST` with an address of each node.",
      ),
    );
  }
  if (state === "draining") {
    found.push(
      drained
        ? risk(`${id} is drained, so it takes no replicas. It may be stopped.`, `Run ${release}`)
        : risk(`${id} is draining, and still has replicas.`, "`flotilla jobs` shows the progress."),
    );
  }
  if (
    load?.sizeBytes &&
    load.freeBytes !== null &&
    load.freeBytes < freeShareMin * load.sizeBytes
  ) {
    found.push(
      risk(
        `The disk of ${id} has only ${sizeText(load.freeBytes)} of ${sizeText(load.sizeBytes)} free.`,
        diskAdvice(cluster),
      ),
    );
  }
  return found;
}

function diskAdvice({ shards }: ClusterState): string {
  const native = "Enlarge the disk, or delete keys with `flotilla del --prefix`.";
  return shards.some(({ namespace }) => namespace !== undefined)
    ? `${native} In a namespace, ${shrinkAdvice}, or delete all of it with \`flotilla namespace delete\`. \`flotilla namespace list\` shows their sizes.`
    : native;
}

/** Returns the samples of a metric, each with the text of its labels. */
function samplesOf(metrics: string, name: string): { labels: string; value: number }[] {
  const lines = metrics.matchAll(new RegExp(`^flotilla_${name}(\\{.*\\})? (\\S+)$`, "gm"));
  return [...lines].map(([, labels = "", value]) => ({ labels, value: Number(value) }));
}

/** Metrics of a node that must be 0, and their meaning otherwise. */
const alarms: Readonly<Record<string, (id: string, state: ClusterState) => Finding>> = {
  storage_disk_low: (id, state) =>
    problem(
      `The disk of ${id} is nearly full. Writes fail when this is true for a majority.`,
      diskAdvice(state),
    ),
  raft_is_quarantined: (id, { nodes }) =>
    nodes.some((node) => node.id === id && node.role === "reader")
      ? risk(
          `The reader ${id} waits for copies of some shards.`,
          "It forwards their reads until then.",
        )
      : problem(
          `Replicas on ${id} have lost their data and wait for a copy.`,
          "Stop no other node. `flotilla jobs` and `flotilla shards` show the repair.",
        ),
  digest_mismatches_total: (id, state) =>
    risk(
      `${id} has found replicas with different contents since its start.`,
      `Run ${saveCommand(state)}, keep the logs, and report a bug.`,
    ),
  storage_damaged_replicas_total: (id) =>
    risk(
      `${id} found damaged replicas on its disk when it started.`,
      `Check the disk. To replace it, run \`flotilla drain ${id}\` first.`,
    ),
};

function metricFindings(id: string, metrics: string, state: ClusterState): readonly Finding[] {
  const found = Object.entries(alarms)
    .filter(([name]) => samplesOf(metrics, name).some(({ value }) => value > 0))
    .map(([, describe]) => describe(id, state));
  const seconds = samplesOf(metrics, "certificate_remaining_seconds").map(({ value }) => value);
  const leftMs = 1000 * Math.min(...seconds);
  const renew = "Renew it, for example with `flotilla certs`.";
  if (leftMs <= 0) {
    found.push(problem(`A certificate of ${id} has expired.`, renew));
  } else if (leftMs < certificateMsMin) {
    found.push(risk(`A certificate of ${id} expires in ${timeText(leftMs)}.`, renew));
  }
  return found;
}

function waitingJobs(metrics: Evidence["metrics"]): readonly Finding[] {
  const jobs = samplesOf([...metrics.values()].join("\n"), "jobs");
  return jobs.some(({ labels, value }) => labels.includes("waiting") && value > 0)
    ? [risk("A change of the cluster waits.", "`flotilla jobs` shows what it waits for.")]
    : [];
}

/** Finds releases that differ although their feature levels do not. */
function mixedBuilds(metrics: Evidence["metrics"]): readonly Finding[] {
  const builds = samplesOf([...metrics.values()].join("\n"), "build_info").map(({ labels }) =>
    labels.match(/\b(version|commit)="[^"]*"/g)?.join(),
  );
  const next = "Finish the upgrade. Run `flotilla can-stop NODE` before each restart.";
  return new Set(builds).size > 1 ? [risk("The nodes run different releases.", next)] : [];
}

function layoutRisks(state: ClusterState): readonly Finding[] {
  const { nodes, shards } = state;
  const found: Finding[] = [];
  const fragile = shards.filter(
    (shard) => copiesOf(shard, nodes) === Math.floor(shard.voters.length / 2) + 1,
  );
  if (fragile.length > 0) {
    const resize = supports(state, "shard_jobs") ? " (`flotilla replicas set 3`)" : "";
    found.push(
      risk(
        `One more failure of a node can stop ${shardNames(fragile)}.`,
        fragile.some(({ voters }) => voters.length < 3)
          ? `Use three nodes (\`flotilla start --join\`) with three replicas${resize}, and take backups.`
          : "Bring the missing replicas back. Run `flotilla can-stop NODE` before you stop a node.",
      ),
    );
  }
  const zones = new Set(nodes.filter(({ role }) => role !== "reader").map(({ zone }) => zone));
  for (const zone of zones.size > 1 ? zones : []) {
    const isInZone = (id: string): boolean => nodes.some((n) => n.id === id && n.zone === zone);
    const held = shards.filter(({ voters }) => 2 * voters.filter(isInZone).length >= voters.length);
    if (held.length > 0) {
      const next = "Spread the nodes over three zones: `flotilla start --zone ZONE --join`.";
      found.push(risk(`The loss of the zone ${zone} would stop ${shardNames(held)}.`, next));
    }
  }
  if (state.recommendation !== undefined) {
    const { detail, command } = state.recommendation;
    found.push(risk(detail, `Run \`${command}\`. Clients keep working meanwhile.`));
  }
  const behind = lagging(state);
  if (behind.length > 0) {
    const next = "`flotilla shards` shows the lag, and `flotilla top` the load of the nodes.";
    found.push(risk(`Replicas of ${shardNames(behind)} are far behind.`, next));
  }
  return found;
}

/** Returns the command that saves all keys at the feature level of the cluster. */
function saveCommand(state: ClusterState): string {
  return supports(state, "backups") ? "`flotilla backup TARGET`" : "`flotilla export > FILE`";
}

function backupFindings(backups: BackupStatus | null, state: ClusterState): readonly Finding[] {
  if (!supports(state, "backups")) {
    return [risk("There is no backup.", `Until the upgrade ends, run ${saveCommand(state)}.`)];
  }
  if (backups === null) {
    return [];
  }
  const { schedule, lastBackup, lastFailure, failuresInRow } = backups;
  const byHand = "run `flotilla backup TARGET`";
  const found: Finding[] = [];
  if (lastFailure !== null && failuresInRow > 0) {
    const detail = `Scheduled backups fail on ${lastFailure.nodeId}: ${lastFailure.reason}`;
    found.push(problem(detail, `Repair --backup-target. Until then, ${byHand}.`));
  }
  const ageMsMax = schedule === null ? manualBackupMsMax : 1.5 * schedule.intervalMs;
  if (lastBackup === null || lastBackup.ageMs > ageMsMax) {
    const age = lastBackup && `The last backup is ${timeText(lastBackup.ageMs)} old.`;
    const waiting = schedule?.waiting ? ` Scheduled backups wait: ${schedule.waiting}` : "";
    const next = schedule === null ? "Give the nodes --backup-target, or" : "To have one now,";
    found.push(risk(`${age ?? "There is no backup."}${waiting}`, `${next} ${byHand}.`));
  }
  return found;
}
