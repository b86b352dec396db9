import { newestFeatureLevel } from "../feature-level.ts";
import { awaitedBackupId } from "../sharding/cluster-map.ts";
import {
  addNodesAdvice,
  restartAdvice,
  describeDrainedNode,
  joinCommand,
  lacksNodes,
  freeSpaceAdvice,
  quotaShareMax,
  describeQuota,
  missingReplicasAdvice,
  backupCommand,
  describeMissingSpace,
  describeStartingNode,
  describeUnreachableNode,
  waitCommand,
  type FindingText,
} from "./advice.ts";
import { backupRules } from "./backup-findings.ts";
import { copiesOf, type NamespaceUsage, type NodeFacts, type ShardState } from "./evidence.ts";
import { contentOf, shardNames, sizeText, timeText } from "./format.ts";
import { haltRules } from "./halt-findings.ts";
import { limitRules } from "./limit-findings.ts";
import { oldCopyAdvice, startedFromCopies } from "./old-copies.ts";
import { type FindingRule, when } from "./rule.ts";
import { disagreements, sidesOf, type Situation } from "./situation.ts";
import { slowElectionAdvice, slowRules } from "./slow-findings.ts";

const dayMs = 86_400_000;
/** These limits equal those of the alerts in deploy/prometheus. */
const freeShareMin = 0.2;
const certificateMsMin = 14 * dayMs;

const renew = "Renew it with `flotilla certs`.";

/** All findings by their codes, in the order in which they are shown. */
export const rules = {
  cluster_split: {
    level: "outage",
    meaning: "Nodes that a recovery has banned still run, with other data. It hides other findings",
    alert: "FlotillaClusterSplit",
    find: (situation) =>
      unlessEmpty(sidesOf(situation) ?? [], (sides) => [
        `A recovery has split the cluster: the sides of ${sides.map((side) => side.join(", ")).join(" and of ")} both run, with different data.`,
        "Choose one side, and send all clients there. Save the keys of the other with `flotilla export --endpoints ADDRESS`, stop all its nodes, and start them with empty data directories.",
      ]),
  },
  node_starting: {
    level: "outage",
    meaning: "The node that answers has yet to found or join a cluster. It hides other findings",
    alert: "FlotillaNodeStarting",
    find: (situation) => when(situation.state.nodes.length === 0, describeStartingNode(situation)),
  },
  restore_incomplete: {
    level: "outage",
    meaning: "A restore of the whole cluster is awaited, or has begun and has not ended",
    alert: "FlotillaRestoreIncomplete",
    find: ({ state: { restoringBackupId: id, standby } }) =>
      when(
        id !== undefined && standby === undefined,
        id === awaitedBackupId
          ? [
              "The cluster awaits its restore, so no key can be used.",
              "Run `flotilla restore SOURCE`, or start the replicator of a standby. `flotilla restore --abandon` opens the empty cluster.",
            ]
          : [
              `The restore of the backup ${id} is not complete, so no key can be used.`,
              "If it was interrupted, run `flotilla restore SOURCE` again with the same backup, or give up with `flotilla restore --abandon`.",
            ],
      ),
  },
  data_lost: {
    level: "outage",
    meaning: "Half or more of a shard's voters run without their data",
    alert: "FlotillaShardWithoutLeader",
    find: (situation) =>
      unlessEmpty(situation.gone, (shards) => [
        `${contentOf(shards)} cannot be used: the data of a majority is gone from ${emptyIn(shards).join(", ")}, so waiting does not help.`,
        `If a node was started with the wrong directory or without its mount, start it with its own directory. If the cluster refuses that one, keep it. Then, or if the data is lost, run \`flotilla recover plan\`.`,
      ]),
  },
  majority_lost: {
    level: "outage",
    meaning: "Too many voters of a shard are away",
    alert: "FlotillaShardWithoutLeader",
    find: (situation) =>
      unlessEmpty(situation.waiting, (shards) => {
        const old = situation.state.nodes
          .filter(({ id, isOldCopy }) => isOldCopy && shards.some((s) => s.voters.includes(id)))
          .map(({ id }) => id);
        if (old.length > 0) {
          const why = startedFromCopies(old);
          return [`${contentOf(shards)} cannot be used, because ${why}.`, `${oldCopyAdvice}.`];
        }
        const empty = emptyIn(shards);
        const away = situation.away.filter(({ id }) => shards.some((s) => s.voters.includes(id)));
        return [
          `${contentOf(shards)} cannot be used until a majority of their nodes is back${empty.length > 0 ? ` (running without data: ${empty.join(", ")})` : ""}.`,
          `${restartAdvice(away, situation)} Only if their data is lost for good, run \`flotilla recover plan\`.`,
        ];
      }),
  },
  no_leader: {
    level: "outage",
    meaning: "A shard has a majority, but has not elected a leader",
    alert: "FlotillaShardWithoutLeader",
    find: ({ electing, facts }) =>
      unlessEmpty(electing, (shards) => [
        `${contentOf(shards)} cannot be used until a leader is elected.`,
        `Run ${waitCommand}. ${slowElectionAdvice(shards, facts)}`,
      ]),
  },
  ...haltRules,
  minority_view: {
    level: "problem",
    meaning: "The node that answers reaches no majority, so it may be cut off",
    alert: "FlotillaQuorumLost",
    find: ({ voting, away, waiting, state: { views = [] } }) => {
      const running = voting.filter((node) => node.isCutOff || !away.includes(node));
      const names = views.map(({ nodeId }) => nodeId).sort();
      const others = voting.filter((node) => !running.includes(node)).map(({ id }) => id);
      return when(waiting.length > 0 && 2 * running.length <= voting.length, [
        `This is only the view of ${names.join(", ")}, with ${running.length} of ${voting.length} voting nodes: the others may run behind a broken network.`,
        `Check on the machines of ${others.join(", ")} whether they run. If so, \`flotilla status\` there shows their view.`,
      ]);
    },
  },
  old_copy: {
    level: "problem",
    meaning: "A node has started from an old copy of its data directory, and does not vote",
    alert: "FlotillaQuorumAtRisk",
    find: ({ state }) =>
      state.nodes
        .filter((node) => node.isOldCopy)
        .map(({ id }) => [
          `${id} has an old copy of its data directory, and waits until the other nodes have a majority without it.`,
          `Start the nodes that are down, or start ${id} with its newest directory. If you have put all nodes back on purpose, start them once with \`--accept-old-copy\`.`,
        ]),
  },
  node_unreachable: {
    level: "problem",
    meaning: "A node is down, paused or cut off",
    alert: "FlotillaNodeDown",
    find: (situation) => situation.away.map((node) => describeUnreachableNode(node, situation)),
  },
  process_missing: {
    level: "problem",
    meaning: "A new process of `--processes` has not joined the cluster",
    alert: "FlotillaProcessMissing",
    find: ({ state, facts }) => {
      const wanted = new Set([...facts.values()].flatMap(({ newProcesses = [] }) => newProcesses));
      const missing = [...wanted].filter((id) => !state.nodes.some((node) => node.id === id));
      return unlessEmpty(missing.sort(), (ids) => [
        `New processes have not joined the cluster: ${ids.join(", ")}.`,
        `Run ${waitCommand}. If this lasts, the log of their machine says why, such as a port in use.`,
      ]);
    },
  },
  nodes_disagree: {
    level: "problem",
    meaning: "Two running nodes have no connection, or a node misses leaders that others know",
    alert: "FlotillaReplicationImpaired",
    find: (situation) =>
      unlessEmpty(disagreements(situation), (parts) => [
        `The nodes disagree: ${parts.slice(0, 8).join(", ")}${parts.length > 8 ? " and more" : ""}.`,
        `Repair the network between these nodes, and run ${waitCommand}.`,
      ]),
  },
  foreign_node: {
    level: "problem",
    meaning: "An address in `--endpoints` belongs to another cluster. Only commands can find this",
    find: ({ state: { strangers = [] } }) =>
      strangers.map((url) => [
        `The node at ${url} is no member of this cluster.`,
        "Run `flotilla status --endpoints LIST` without this address.",
      ]),
  },
  replicas_missing: {
    level: "problem",
    meaning: "A shard works, but with fewer replicas than it should have",
    alert: "FlotillaReplicasMissing",
    find: (situation) =>
      unlessEmpty(situation.short, (shards) => {
        const { state, wanted } = situation;
        const share = (shard: ShardState): string =>
          `${copiesOf(shard, state.nodes)} of ${wanted(shard)}`;
        const parts = [...new Set(shards.map(share))]
          .sort()
          .map((each) => `${each} for ${shardNames(shards.filter((s) => share(s) === each))}`);
        return [`Too few replicas work: ${parts.join("; ")}.`, missingReplicasAdvice(situation)];
      }),
  },
  ...slowRules,
  writes_refused: {
    level: "problem",
    meaning: "Nearly full disks leave a shard no majority that can store more",
    alert: "FlotillaWritesRefused",
    find: (situation) =>
      unlessEmpty(situation.refusing, (shards) => [
        `Writes that would store more to ${shardNames(shards)} fail, because disks are nearly full: ${situation.low.map(describeMissingSpace).join(", ")}.`,
        freeSpaceAdvice(situation),
      ]),
  },
  ...limitRules,
  repair_blocked: {
    level: "problem",
    meaning: "A node has a damaged file, and a shard cannot do without the node during the repair",
    alert: "FlotillaRepairBlocked",
    find: forEachNode(({ damagedFiles }, id) =>
      when(damagedFiles > 0, [
        `${id} has damaged files (${damagedFiles}) whose repair has not begun, so it cannot serve some keys.`,
        `The repair begins when \`flotilla can-stop ${id}\` says yes. Bring back the replicas that it names. If ${id} has the only copy, no repair will come, and it takes no writes: save the intact keys as in docs/damaged-disks.md.`,
      ]),
    ),
  },
  wrong_rows: {
    level: "problem",
    meaning: "The rows of a replica do not match its digest",
    alert: "FlotillaWrongRows",
    find: forEachNode(({ wrongReplicas = [] }, id) =>
      when(wrongReplicas.length > 0, [
        `The rows of ${wrongReplicas.map(({ shard }) => `shard ${shard}`).join(", ")} on ${id} are not what was written: deleted keys or old values may be back.`,
        `If another replica is right, it replaces these rows by itself. Otherwise it serves only stale reads, and backups fail: read docs/damaged-disks.md#wrong-rows, and restart ${id} with \`--accept-wrong-rows ${wrongReplicas.map(({ difference }) => difference).join(",")}\`.`,
      ]),
    ),
  },
  namespace_loading: {
    level: "problem",
    meaning: "A restore or an import into a namespace has not ended",
    alert: "FlotillaNamespaceLoading",
    find: forEachNamespace((name, { isLoading }) =>
      when(isLoading, [
        `The namespace ${name} refuses clients, and backups leave it out: a restore or an import has not ended.`,
        `If that was interrupted, run the same command again, or give up with \`flotilla namespace delete ${name}\`.`,
      ]),
    ),
  },
  namespace_full: {
    level: "problem",
    meaning: "A namespace has reached its quota",
    alert: "FlotillaNamespaceFull",
    find: forEachNamespace((name, usage) =>
      usage.usedBytes >= usage.quotaBytes ? describeQuota(name, usage) : [],
    ),
  },
  certificate_expired: {
    level: "problem",
    meaning: "A certificate of a node has expired",
    alert: "FlotillaCertificateExpiring",
    find: forEachNode(({ certificateMs: ms }, id) =>
      when(ms !== null && ms <= 0, [`A certificate of ${id} has expired.`, renew]),
    ),
  },
  job_waiting: {
    level: "notice",
    meaning: "A job makes no progress",
    alert: "FlotillaJobWaiting",
    find: (situation) =>
      situation.reconfigurations.flatMap(({ id, kind, nodeId, waiting }) =>
        when(waiting !== null, [
          `Job ${id} (${kind}${nodeId === null ? "" : ` ${nodeId}`}) waits: ${waiting}.`,
          `${nodeId !== null && lacksNodes(situation) ? `${addNodesAdvice(situation)} ` : ""}\`flotilla jobs ${id}\` follows the job, and \`flotilla cancel ${id}\` cancels it.`,
        ]),
      ),
  },
  job_running: {
    level: "notice",
    meaning: "A job moves replicas or keys",
    find: ({ reconfigurations }) =>
      reconfigurations.flatMap(({ id, kind, nodeId, waiting, progress }) =>
        when(waiting === null, [
          `Job ${id} (${kind}${nodeId === null ? "" : ` ${nodeId}`}) is running, and has done ${Math.floor(100 * progress)} %.`,
          `Follow it with \`flotilla jobs ${id}\`.`,
        ]),
      ),
  },
  replicas_copying: {
    level: "notice",
    meaning: "A node, such as a new reader, waits for copies of shards",
    alert: "FlotillaReplicaQuarantined",
    find: forEachNode(({ incompleteShards }, id, { working }) => {
      const incomplete = new Set(incompleteShards);
      return unlessEmpty(
        working.filter((shard) => incomplete.has(shard.id)),
        (shards) => [`${id} waits for copies of ${shardNames(shards)}.`, `Run ${waitCommand}.`],
      );
    }),
  },
  node_unexamined: {
    level: "notice",
    meaning: "A node runs, but has not reported its state",
    find: ({ unexamined }) =>
      unexamined.map((id) => [
        `${id} is connected to other nodes, but has not reported its state.`,
        "If this lasts, run `flotilla status --endpoints LIST` with an address of each node.",
      ]),
  },
  disk_low: {
    level: "risk",
    meaning: "A disk is nearly full, and writes still succeed",
    alert: "FlotillaDiskFull",
    find: (situation) =>
      unlessEmpty(situation.refusing.length > 0 ? [] : situation.low, (nodes) => [
        `Nearly full disks, which stop a shard once half of its voters have one: ${nodes.map(describeMissingSpace).join(", ")}.`,
        freeSpaceAdvice(situation),
      ]),
  },
  disk_filling: {
    level: "risk",
    meaning: `Less than ${100 * freeShareMin} % of a disk is free`,
    alert: "FlotillaDiskFilling",
    find: (situation) =>
      situation.state.nodes.flatMap(({ id, load }) => {
        const free = load?.freeBytes ?? 0;
        const size = load?.sizeBytes ?? 0;
        return when(free < freeShareMin * size && !load?.isDiskLow, [
          `The disk of ${id} has only ${sizeText(free)} of ${sizeText(size)} free.`,
          freeSpaceAdvice(situation),
        ]);
      }),
  },
  no_redundancy: {
    level: "risk",
    meaning: "Shards have one or two replicas, because the cluster is small or its factor is low",
    find: (situation) => {
      const { working, wanted, voting, state } = situation;
      const fragile = working.filter((shard) => wanted(shard) < 3);
      const isLow = (state.replicationFactor ?? 3) < 3;
      const remedies = [
        ...(voting.length < 3 ? [`grow to three nodes with ${joinCommand}`] : []),
        ...(isLow ? ["run `flotilla replicas set 3`"] : []),
      ];
      return unlessEmpty(fragile, (shards) => [
        shards.every((shard) => wanted(shard) === 1)
          ? `No redundancy: only one copy of ${shardNames(shards)} exists.`
          : `No redundancy: the failure of one node stops ${shardNames(shards)}.`,
        `Keep all data directories, and ${remedies.join(", then ") || `run ${backupCommand}`}.`,
      ]);
    },
  },
  machine_risk: {
    level: "risk",
    meaning: "One machine has half or more of a shard's voters",
    alert: "FlotillaMachineRisk",
    find: ({ voting, working }) => {
      const machines = new Map(voting.map(({ id, machine = id }) => [id, machine]));
      const large = working.filter(({ voters }) => voters.length > 2);
      return [...new Set(machines.values())].flatMap((machine) => {
        const isOn = (id: string): boolean => machines.get(id) === machine;
        const held = large.filter(({ voters }) => 2 * voters.filter(isOn).length >= voters.length);
        return unlessEmpty(held, (shards) => [
          `The loss of the machine ${machine} would stop ${shardNames(shards)}.`,
          `Run equally many nodes on three or more machines: ${joinCommand}. The cluster then moves the replicas.`,
        ]);
      });
    },
  },
  zone_risk: {
    level: "risk",
    meaning: "One of several zones has half or more of a shard's voters",
    find: ({ voting, working, short }) => {
      const zones = [...new Set(voting.map(({ zone }) => zone))];
      const whole = working.filter((shard) => shard.voters.length > 2 && !short.includes(shard));
      return (zones.length > 1 ? zones : []).flatMap((zone) => {
        const isIn = (id: string): boolean => voting.some((n) => n.id === id && n.zone === zone);
        const held = whole.filter(({ voters }) => 2 * voters.filter(isIn).length >= voters.length);
        return unlessEmpty(held, (shards) => [
          `The loss of the zone ${zone} would stop ${shardNames(shards)}.`,
          "Spread the nodes evenly over three zones: `flotilla start --zone ZONE --join PEER_ADDRESS`.",
        ]);
      });
    },
  },
  leader_zones_unmet: {
    level: "risk",
    meaning: "A shard has no voter in a leader zone that can lead it, so it is led elsewhere",
    find: ({ state: { leaderZones: zones = [] }, voting, working }) => {
      const able = voting
        .filter(({ isUp, state, load }) => isUp && state === "active" && load?.isDiskLow !== true)
        .filter(({ zone = "" }) => zones.includes(zone));
      const unmet = working.filter(({ voters }) => !able.some(({ id }) => voters.includes(id)));
      return unlessEmpty(zones.length > 0 ? unmet : [], (shards) => [
        `No voter in ${zones.join(" or ")} can lead ${shardNames(shards)}.`,
        "Bring back or add nodes there, or name further zones with `flotilla leaders set`.",
      ]);
    },
  },
  node_drained: {
    level: "risk",
    meaning: "A node takes no replicas, because it was drained",
    find: ({ state, reconfigurations }) =>
      state.nodes
        .filter(({ id, isUp }) => isUp && !reconfigurations.some(({ nodeId }) => nodeId === id))
        .flatMap((node) => when(node.state === "draining", describeDrainedNode(node, { state }))),
  },
  namespace_filling: {
    level: "risk",
    meaning: `A namespace uses ${100 * quotaShareMax} % of its quota or more`,
    alert: "FlotillaNamespaceFull",
    find: forEachNamespace((name, usage) =>
      usage.usedBytes < usage.quotaBytes ? describeQuota(name, usage) : [],
    ),
  },
  certificate_expiring: {
    level: "risk",
    meaning: `A certificate of a node expires within ${certificateMsMin / dayMs} days`,
    alert: "FlotillaCertificateExpiring",
    find: forEachNode(({ certificateMs: ms }, id) =>
      when(ms !== null && ms > 0 && ms < certificateMsMin, [
        `A certificate of ${id} expires in ${timeText(ms ?? 0)}.`,
        renew,
      ]),
    ),
  },
  access_lapsed: {
    level: "risk",
    meaning: "A node serves no keys, because it may have missed the revocation of a token",
    find: forEachNode(({ isAccessLapsed }, id) =>
      when(isAccessLapsed === true, [
        `${id} serves no keys, because shard 0 has not confirmed its users within \`--revocation-delay-max\`.`,
        `Check the disk of ${id} and its links to the other nodes, and run \`flotilla status\` again.`,
      ]),
    ),
  },
  issuer_unreachable: {
    level: "risk",
    meaning: "A node cannot fetch the keys of an issuer of JWTs",
    find: forEachNode(({ issuers = [] }, id) =>
      issuers.flatMap(({ name, failure, hasKeys }) =>
        when(failure !== "", [
          `${id} cannot fetch the keys of the issuer ${name}: ${failure}. It ${hasKeys ? "uses the last ones for up to a day" : "accepts no new JWTs of this issuer"}.`,
          `Check the issuer, and the \`--login-*\` settings of ${id}. Stored tokens keep working.`,
        ]),
      ),
    ),
  },
  issuers_differ: {
    level: "risk",
    meaning: "The nodes have different issuers of JWTs, or different audiences",
    find: ({ facts }) => {
      const nodes = new Map<string, readonly string[]>();
      for (const [id, { issuers = [] }] of facts) {
        const all = issuers.map(({ terms }) => terms).sort();
        const terms = all.join(" and ") || "none";
        nodes.set(terms, [...(nodes.get(terms) ?? []), id].sort());
      }
      const groups = [...nodes].map(([terms, ids]) => `${terms} on ${ids.join(", ")}`);
      return when(groups.length > 1, [
        `The nodes accept JWTs of different issuers: ${groups.sort().join("; ")}.`,
        "Start all nodes with the same `--login-issuer`, `--login-kubernetes` and `--login-audience`.",
      ]);
    },
  },
  audit_lines_lost: {
    level: "risk",
    meaning: "A node could not write lines of its audit log since its start",
    alert: "FlotillaAuditLinesLost",
    find: forEachNode(({ lostAuditLines = 0 }, id) =>
      when(lostAuditLines > 0, [
        `${id} has lost lines of its audit log (${lostAuditLines}) since its start.`,
        `Check the disk or the reader of its \`--audit-log\`. A restart of ${id} ends this finding.`,
      ]),
    ),
  },
  replicas_differed: {
    level: "risk",
    meaning: "A node has found replicas with different contents since its start",
    alert: "FlotillaDigestMismatch",
    find: forEachNode(({ digestMismatches }, id) =>
      when(digestMismatches > 0, [
        `${id} has found replicas with different contents since its start.`,
        `Run ${backupCommand}, keep the logs, and report a bug. A restart of ${id} ends this finding.`,
      ]),
    ),
  },
  disk_damaged: {
    level: "risk",
    meaning: "A node has found damaged replicas on its disk",
    alert: "FlotillaDiskDamaged",
    find: forEachNode(({ damagedReplicas }, id) =>
      when(damagedReplicas > 0, [
        `${id} found damaged replicas (${damagedReplicas}) on its disk.`,
        `Check the disk, and replace it when \`flotilla can-stop ${id}\` says yes. A restart ends this finding.`,
      ]),
    ),
  },
  upgrade_unfinished: {
    level: "risk",
    meaning: "Nodes hold back the feature level, or run different releases",
    find: ({ state, facts }) => {
      const { featureLevel: level = newestFeatureLevel, nodes } = state;
      const names = nodes
        .filter((node) => node.state !== "dead" && (node.featureLevel ?? 0) < newestFeatureLevel)
        .map(({ id, featureLevel: own }) => `${id} (${own ? `level ${own}` : "not reachable"})`);
      const releases = [...facts].map(([id, { release }]) => `${id} (${release})`).sort();
      const isHeld = level < newestFeatureLevel && names.length > 0;
      return when(isHeld || new Set([...facts.values()].map(({ release }) => release)).size > 1, [
        isHeld
          ? `The cluster has feature level ${level} instead of ${newestFeatureLevel}, held back by ${names.join(", ")}.`
          : `The nodes run different releases: ${releases.join(", ")}.`,
        `Start the old nodes with the new release and without --feature-level, one at a time. Run ${waitCommand} after each.`,
      ]);
    },
  },
  shards_recommended: {
    level: "risk",
    meaning: "The shards are too large, or too few for the nodes",
    alert: "FlotillaShardsRecommended",
    find: ({ state: { recommendation: advice } }) =>
      advice ? [[advice.detail, `Run \`${advice.command}\`. Clients keep working meanwhile.`]] : [],
  },
  ...backupRules,
} as const satisfies Readonly<Record<string, FindingRule>>;

/** Returns one finding that describes all items, or none if the list is empty. */
function unlessEmpty<T>(
  items: readonly T[],
  describe: (items: readonly T[]) => FindingText,
): readonly FindingText[] {
  return items.length > 0 ? [describe(items)] : [];
}

function emptyIn(shards: readonly ShardState[]): readonly string[] {
  return [...new Set(shards.flatMap(({ emptyVoters }) => emptyVoters))].sort();
}

function forEachNode(
  find: (facts: NodeFacts, id: string, situation: Situation) => readonly FindingText[],
): FindingRule["find"] {
  return (situation) =>
    situation.state.nodes.flatMap(({ id }) => {
      const facts = situation.facts.get(id);
      return facts === undefined ? [] : find(facts, id, situation);
    });
}

/** Checks each namespace, unless a restore of the whole cluster explains its state. */
function forEachNamespace(
  find: (name: string, usage: NamespaceUsage) => readonly FindingText[],
): FindingRule["find"] {
  return ({ state }) =>
    (state.restoringBackupId === undefined ? state.shards : []).flatMap(({ namespace, usage }) =>
      namespace && usage ? find(namespace, usage) : [],
    );
}
