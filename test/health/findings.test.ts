import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { rules } from "../../cluster/health/findings.ts";
import type { FindingRule } from "../../cluster/health/rule.ts";
import type { HealthEvidence, NodeFacts } from "../../cluster/health/evidence.ts";
import { judge, severityOf } from "../../cluster/health/verdict.ts";
import { clusterBodyOf } from "../../cluster/health/cluster-body.ts";
import {
  bestFirst,
  combine,
  loadsOf,
  type ReportedView,
  withLoads,
} from "../../cluster/health/views.ts";
import { recoveryJump } from "../../cluster/types.ts";
import { isReport } from "../../server/telemetry/findings/examiner.ts";

const plainFacts = {
  release: "",
  certificateMs: null,
  damagedReplicas: 0,
  damagedFiles: 0,
  digestMismatches: 0,
  slowSyncMs: 0,
  incompleteShards: [],
  splitFrom: [],
};
const five = ["n1", "n2", "n3", "n4", "n5"];
const three = five.slice(0, 3);
const four = five.slice(0, 4);
const MiB = 2 ** 20;

/** A cluster with one shard. By default it has three sound nodes, and n1 leads. */
interface Scene extends Partial<
  Pick<HealthEvidence, "reconfigurations" | "backups" | "unexamined" | "absentFounders">
> {
  readonly ids?: readonly string[];
  /** The nodes that answer, each with the nodes that it reaches. */
  readonly reach?: Readonly<Record<string, readonly string[]>>;
  readonly down?: readonly string[];
  /** Members of the documents of the cluster, its nodes, the shard, its replicas and the disks. */
  readonly cluster?: (id: string) => object;
  readonly nodes?: Readonly<Record<string, object>>;
  readonly shard?: (id: string) => object;
  readonly local?: (id: string) => object;
  readonly disks?: Readonly<Record<string, object>>;
  readonly facts?: Partial<NodeFacts>;
  readonly foreignUrls?: readonly string[];
}

function verdictIn(scene: Scene) {
  const { ids = three, down = [], disks = {}, foreignUrls = [] } = scene;
  const up = ids.filter((id) => !down.includes(id));
  const reach = scene.reach ?? Object.fromEntries(up.map((id) => [id, up]));
  const [first, ...others] = Object.entries(reach).map(([nodeId, reached]): ReportedView => {
    const nodes = ids.map((id) => ({
      ...{ node_id: id, state: "active", is_connected: id === nodeId || reached.includes(id) },
      ...scene.nodes?.[id],
    }));
    const shard = { shard: 1, leader: "n1", voters: ids, learners: [], ...scene.shard?.(nodeId) };
    const role = shard.leader === nodeId ? "leader" : "follower";
    const shards = [{ ...shard, local: { role, term: 1, ...scene.local?.(nodeId) } }];
    const settings = { feature_level: newestFeatureLevel, replication_factor: 3 };
    const document = { epoch: "1", ...settings, nodes, shards };
    return {
      url: nodeId,
      nodeId,
      document: clusterBodyOf({ ...document, ...scene.cluster?.(nodeId) }),
    };
  });
  assert.ok(first);
  const loads = Object.entries(disks).map(([id, disk]) => ({ node_id: id, load: { disk } }));
  const state = combine({ views: [first, ...others], foreignUrls, silences: new Map() });
  return judge({
    ...{ reconfigurations: [], backups: null, unexamined: [], ...scene },
    state: withLoads(state, loadsOf({ nodes: loads })),
    facts: new Map([
      ["n1", plainFacts],
      ["n2", { ...plainFacts, ...scene.facts }],
    ]),
  });
}

const leaderless = (empty: string[] = []) => ({
  shard: () => ({ leader: null, empty_voters: empty }),
});
const voters = (...ids: string[]) => ({ shard: () => ({ voters: ids }) });
const factor = (count: number) => ({ cluster: () => ({ replication_factor: count }) });
const recovered = { cluster: () => ({ epoch: String(recoveryJump + 5) }), ...voters("n1") };
const dead = { state: "dead" };
const banned = { ...dead, is_banned: true };
const mapless = {
  reach: { n1: [] },
  cluster: () => ({ epoch: "0", feature_level: 1, nodes: [], shards: [] }),
};
const drainedN4 = { ids: four, nodes: { n4: { state: "draining" } }, ...voters(...three) };
const readerN4 = { ids: four, nodes: { n4: { role: "reader" } }, ...voters(...three) };
const low = { is_low: true, size_bytes: 99 * MiB, free_bytes: 9.5 * MiB, needed_bytes: 30 * MiB };
const job = { id: 7, kind: "remove", nodeId: "n4", waiting: null, progress: 0.5 };
const backups = { schedule: null, lastBackup: null, lastVerified: null, lastFailure: null };
const scheduled = { ...backups, schedule: { intervalMs: 1000, waiting: null }, failuresInRow: 0 };
/** The replica on n3 is far behind, so its figures do not count. */
const namespace = (used: number, isLoading = false) => ({
  shard: () => ({ namespace: "app" }),
  local: (id: string) => ({
    ...{ applied_index: id === "n3" ? "1" : "9", used_bytes: id === "n3" ? 0 : used },
    ...{ quota_bytes: 1000, is_loading: isLoading },
  }),
});

/** The verdict with its codes, and patterns that its words must and must not match. */
const halt = { shard: 1, index: 57, command: "increment", error: "TypeError: a bug" };

const cases: Record<string, [Scene, string, RegExp?, RegExp?]> = {
  "a sound cluster": [{}, "healthy"],
  "a founding that lacks a node": [
    { ...mapless, absentFounders: ["n3"] },
    "bad node_starting",
    /waits for n3.*Start n3/,
  ],
  "a node that has yet to join": [mapless, "bad node_starting", /log of n1/, /founded/],
  "a node down": [
    { down: ["n3"] },
    "warning node_unreachable replicas_missing",
    /2 of 3 for shard 1/,
    /remove/,
  ],
  "a node down that others can replace": [
    { ids: four, down: ["n4"] },
    "warning node_unreachable replicas_missing",
    /`flotilla remove n4`/,
  ],
  "a majority away": [
    { down: ["n2", "n3"], ...leaderless() },
    "bad majority_lost minority_view node_unreachable node_unreachable",
    /is back.*Start n2, n3.*lost for good, run `flotilla recover plan`.*only the view of n1.*machines of n2, n3/s,
    /remove|LIST/,
  ],
  "one node away and one empty": [
    { down: ["n2"], ...leaderless(["n3"]) },
    "bad majority_lost node_unreachable",
    /without data: n3/,
  ],
  "the data of a majority gone": [
    { down: ["n2", "n3"], ...leaderless(["n2", "n3"]) },
    "bad data_lost",
    /gone from n2, n3.*recover plan/,
    /is back/,
  ],
  "one node away and one on an old copy": [
    { down: ["n2", "n3"], ...leaderless(), nodes: { n3: { is_old_copy: true } } },
    "bad majority_lost old_copy node_unreachable",
    /n3 has an old copy.*--accept-old-copy/s,
    /n3 is not reachable/,
  ],
  "a majority on old copies": [
    { ...leaderless(), nodes: { n2: { is_old_copy: true }, n3: { is_old_copy: true } } },
    "bad majority_lost old_copy old_copy",
    /n2, n3 have started from old copies.*newest.*--accept-old-copy/s,
    /is gone|without data|nodes that are away/,
  ],
  "an election": [leaderless(), "bad no_leader", undefined, /recover/],
  "an election with a slow disk": [
    { ...leaderless(), facts: { slowSyncMs: 1500 } },
    "bad no_leader disk_slow",
    /election waits for the slow syncs of n2\./,
    /network/,
  ],
  "a leader that denies its leadership": [
    { shard: (id) => (id === "n1" ? { leader: null, leader_unknown_ms: 25_000 } : {}) },
    "bad no_leader",
  ],
  "a deposed leader that is cut off": [
    {
      reach: { n1: [], n2: ["n3"], n3: ["n2"] },
      shard: (id) => ({ leader: id === "n1" ? id : "n2" }),
    },
    "warning node_unreachable replicas_missing",
    /^n1 is not reachable/,
  ],
  "a partition": [
    {
      ids: five,
      reach: { n1: ["n2"], n2: ["n1"], n3: ["n4", "n5"], n4: ["n3", "n5"], n5: ["n3", "n4"] },
      shard: (id) => ({ leader: id < "n3" ? "n1" : "n3" }),
    },
    "warning nodes_disagree",
    /n1 and n3 have no connection/,
  ],
  "one broken link": [
    { reach: { n1: three, n2: ["n1"], n3: ["n1"] } },
    "warning nodes_disagree",
    /disagree: n2 and n3 have no connection\./,
  ],
  "an address of another cluster": [{ foreignUrls: ["http://x"] }, "warning foreign_node"],
  "a recovery without the lost nodes": [
    { ...recovered, down: ["n2", "n3"], nodes: { n2: dead, n3: dead } },
    "warning node_unreachable node_unreachable replicas_missing",
    /empty directory.*1 of 3 for shard 1/s,
    /replicas set/,
  ],
  "a banned voter": [
    { ...recovered, ids: ["n1", "n2"], down: ["n2"], nodes: { n2: banned } },
    "warning node_unreachable replicas_missing",
    /has banned its.*empty directory.*--node-id n2 --join.*`flotilla remove n2`/,
    /resume|--role/,
  ],
  "a banned further process": [
    {
      ...{ ...recovered, ids: ["n1", "n1.2"], down: ["n1.2"] },
      nodes: { "n1.2": { ...banned, machine: "n1" } },
    },
    "warning node_unreachable replicas_missing",
    /Move the folder processes\/2 .* of n1 aside, and restart/,
    /--node-id/,
  ],
  "a further process whose process 1 waits for admission": [
    {
      ...{ ids: ["n1", "n2", "n2.2"], down: ["n2", "n2.2"], ...leaderless(["n2"]) },
      nodes: { "n2.2": { machine: "n2" } },
    },
    "bad majority_lost node_unreachable",
    /n2\.2 starts only after n2 .*admitted.*n2\.2 .*starts only after n2 .*log of n2/s,
    /Start (or resume )?n2\.2/,
  ],
  "a machine with two processes away": [
    {
      ...{ ids: ["n1", "n2", "n2.2"], down: ["n2", "n2.2"], ...leaderless() },
      nodes: { "n2.2": { machine: "n2" } },
    },
    "bad majority_lost minority_view node_unreachable node_unreachable",
    /Start n2, or repair.*service of n2 with `--processes 2` or more/s,
    /Start (or resume |n2, )n2\.2/,
  ],
  "a new process that has not joined": [
    { facts: { newProcesses: ["n2.2", "n3"] } },
    "warning process_missing",
    /not joined the cluster: n2\.2\./,
  ],
  "a banned node whose directory holds another process": [
    { ...recovered, ids: ["n1", "n2", "n2.2"], down: ["n2"], nodes: { n2: banned } },
    "warning node_unreachable replicas_missing",
    /Move its files aside.*Leave its folder processes in place/,
    /that directory aside/,
  ],
  "a banned machine": [
    {
      ...{ ...recovered, ids: ["n1", "n2", "n2.2"], down: ["n2", "n2.2"] },
      nodes: { n2: banned, "n2.2": { ...banned, machine: "n2" } },
    },
    "warning node_unreachable node_unreachable replicas_missing",
    /Move its files aside/,
    /in place/,
  ],
  "a banned reader": [
    { ...readerN4, down: ["n4"], nodes: { n4: { ...banned, role: "reader" } } },
    "warning node_unreachable",
    /has banned its.*empty directory.*--node-id n4 --role reader.*`flotilla remove n4`/,
    /resume/,
  ],
  "a recovery before the copies": [
    recovered,
    "warning replicas_missing",
    /by itself.*delete no data directory/,
    /replicas set/,
  ],
  "a recovery after the removal of the lost nodes": [
    { ...recovered, ids: ["n1"] },
    "warning replicas_missing",
    /Add 2 nodes/,
    /replicas set/,
  ],
  "a split": [
    { facts: { splitFrom: ["n3"] }, down: ["n3"] },
    "bad cluster_split",
    /sides of n1, n2 and of n3/,
  ],
  "a single node": [
    { ids: ["n1"] },
    "healthy no_redundancy",
    /only one copy.*three nodes/,
    /replicas set/,
  ],
  "factor 1": [
    { ...factor(1), ...voters("n1") },
    "healthy no_redundancy",
    /replicas set 3/,
    /--join/,
  ],
  "factor 2": [
    { ...factor(2), ...voters("n1", "n2") },
    "healthy no_redundancy",
    /failure of one node/,
  ],
  "three nodes at factor 4": [
    factor(4),
    "warning replicas_missing",
    /3 of 4.*Add a node.*replicas set 3/,
  ],
  "a rising factor": [
    {
      ids: five,
      ...factor(5),
      ...voters(...three),
      reconfigurations: [{ ...job, kind: "resize", nodeId: null }],
    },
    "good job_running",
  ],
  "a removal whose node has stopped": [
    { ...drainedN4, down: ["n4"], reconfigurations: [job] },
    "good job_running",
    /\(remove n4\).*50 %.*jobs 7/,
  ],
  "a removal at factor 4": [
    {
      ...drainedN4,
      ...factor(4),
      ...voters(...four),
      reconfigurations: [{ ...job, waiting: "no node" }],
    },
    "good job_waiting",
    /waits: no node\. Add a node.*replicas set 3.*cancel 7/,
  ],
  "a drained node beside one with replicas": [
    { ...drainedN4, nodes: { n4: { state: "draining", machine: "n3" } } },
    "healthy node_drained",
    /also has n3.*`flotilla drain --machine n3`/s,
    /may be stopped/,
  ],
  "a drained node": [drainedN4, "healthy node_drained", /may be stopped/],
  "a drained node that is stopped": [
    { ...drainedN4, down: ["n4"] },
    "warning node_unreachable",
    /no shard needs it/,
  ],
  "a reader that is stopped": [
    { ...readerN4, down: ["n4"] },
    "warning node_unreachable",
    /writes do not depend/,
  ],
  "a node without its copies": [{ facts: { incompleteShards: [1] } }, "good replicas_copying"],
  "a silent node": [{ unexamined: ["n3"] }, "good node_unexamined"],
  "a replica behind": [
    { local: () => ({ lag_entries: { n2: 1001, n3: 1000 } }) },
    "warning replicas_behind",
    /^n2 is up to 1001/,
  ],
  "a replica behind by a few large entries": [
    { local: () => ({ lag_entries: { n2: 300 }, lag_bytes: { n2: 280 * MiB, n3: 64 * MiB } }) },
    "warning replicas_behind",
    /^n2 is about 280/,
  ],
  "a replica that lacks entries from before its leader's start": [
    { local: () => ({ lag_entries: { n2: 300 }, lag_bytes: { n2: null, n3: 0 } }) },
    "warning replicas_behind",
    /^n2 lacks old entries/,
  ],
  "a node whose links are unstable": [
    { nodes: { n1: { is_link_unstable: true } }, reach: { n2: three, n3: three } },
    "warning link_unstable",
    /^n1 has unstable links to n2, n3/,
  ],
  "an unstable link of the leader": [
    { nodes: { n3: { is_link_unstable: true } }, reach: { n1: three } },
    "warning link_unstable",
    /^n3 has an unstable link to n1/,
  ],
  "a slow disk": [{ facts: { slowSyncMs: 1500 } }, "warning disk_slow", /disk of n2 .* 1\.5 s/],
  "a hanging disk": [{ facts: { slowSyncMs: 15_000 } }, "warning disk_slow"],
  "a hanging disk of one of two voters": [
    { ...voters("n1", "n2"), facts: { slowSyncMs: 15_000 } },
    "bad replicas_missing writes_stalled disk_slow",
    /cannot be changed, because syncs hang on n2\./,
  ],
  "a new replica behind": [
    { ids: four, ...voters(...three), local: () => ({ lag_entries: { n4: 5000 } }) },
    "healthy",
  ],
  "a restore": [
    { ...namespace(2000, true), cluster: () => ({ restoring_backup_id: "b" }) },
    "bad restore_incomplete",
  ],
  "an awaited restore": [
    { cluster: () => ({ restoring_backup_id: "(awaited)" }) },
    "bad restore_incomplete",
    /--abandon` opens the empty cluster/,
  ],
  "an interrupted switchover": [
    { cluster: () => ({ switchover: { phase: "closed", standby_id: "b" } }) },
    "bad writes_closed",
    /--undo/,
  ],
  "a complete switchover": [
    { cluster: () => ({ switchover: { phase: "switched", standby_id: "b" } }) },
    "bad writes_closed",
    /--follow/,
  ],
  "a source that was away during a promotion": [
    {
      cluster: () => ({
        switchover: { phase: "switched", standby_id: "b", after_promotion: true },
      }),
    },
    "bad writes_closed",
    /export.*--overrule/,
  ],
  "one full disk": [{ disks: { n2: low } }, "healthy disk_low", /n2 needs 21 MiB more.*PREFIX`\.$/],
  "two full disks": [
    { ...namespace(0), disks: { n2: low, n3: { ...low, needed_bytes: undefined } } },
    "warning writes_refused",
    /n2 needs 21 MiB more, n3 has 9.5 MiB free.*etcdctl compact.*namespace delete/,
  ],
  "a full disk beside a lost node": [
    { disks: { n2: low }, down: ["n3"] },
    "warning node_unreachable replicas_missing writes_refused",
  ],
  "a filling disk": [{ disks: { n2: { ...low, is_low: false } } }, "healthy disk_filling"],
  "a namespace at 79 %": [namespace(799), "healthy"],
  "a namespace at 80 %": [namespace(800), "healthy namespace_filling", /80 %.*create app --quota/],
  "a full namespace": [namespace(1000), "warning namespace_full", /create app --quota.*compact/],
  "a loading namespace": [
    namespace(2000, true),
    "warning namespace_loading",
    /namespace delete app/,
  ],
  "all nodes on one machine": [
    { nodes: { n2: { machine: "n1" }, n3: { machine: "n1" } } },
    "healthy machine_risk",
    /machine n1 would stop shard 1/,
  ],
  "two zones": [
    { nodes: { n1: { zone: "a" }, n2: { zone: "a" }, n3: { zone: "b" } } },
    "healthy zone_risk",
    /zone a/,
  ],
  "a leader zone without a voter": [
    { cluster: () => ({ leader_zones: ["a", "b"] }) },
    "healthy leader_zones_unmet",
    /No voter in a or b can lead shard 1/,
  ],
  "a voter in the second leader zone": [
    {
      cluster: () => ({ leader_zones: ["a", "b"] }),
      nodes: { n1: { zone: "b" }, n2: { zone: "c" }, n3: { zone: "d" } },
    },
    "healthy",
  ],
  "a certificate near its end": [
    { facts: { certificateMs: 7_200_000 } },
    "healthy certificate_expiring",
    /n2 expires in 2 h/,
  ],
  "an expired certificate": [{ facts: { certificateMs: -1 } }, "warning certificate_expired"],
  "lapsed users": [{ facts: { isAccessLapsed: true } }, "healthy access_lapsed", /n2 serves no/],
  "a limited user": [{ facts: { limitedUsers: ["shop"] } }, "healthy user_limited", /of shop have/],
  "a limit of a node": [
    { facts: { reachedLimits: [{ limit: "connections" }] } },
    "warning limit_reached",
    /limit of n2: the number of connections.*ulimit/,
  ],
  "a limit of the leader of a shard, and one of a newer release": [
    { facts: { reachedLimits: [{ limit: "deadlines", shard: 1 }, { limit: "constructor" }] } },
    "warning limit_reached limit_reached",
    /of shard 1 on n1: the memory for deadlines.*of n2: constructor.*newest release/s,
  ],
  "an issuer that is down, and that only one node has": [
    {
      facts: {
        issuers: [{ name: "corp", terms: "corp for a", failure: "status 500", hasKeys: true }],
      },
    },
    "healthy issuer_unreachable issuers_differ",
    /n2 .* corp: status 500/,
  ],
  "lost audit lines": [{ facts: { lostAuditLines: 3 } }, "healthy audit_lines_lost", /n2 .*\(3\)/],
  damage: [
    {
      facts: { damagedFiles: 1, damagedReplicas: 2, digestMismatches: 1 },
    },
    "warning repair_blocked replicas_differed disk_damaged",
    /only copy, no repair will come.*damaged-disks/,
  ],
  "wrong rows": [
    { facts: { wrongReplicas: [{ shard: 3, difference: "0123456789abcdef" }] } },
    "warning wrong_rows",
    /shard 3 on n2.*--accept-wrong-rows 0123456789abcdef/s,
  ],
  "a halted replica": [
    { facts: { haltedReplicas: [{ ...halt, haltsShard: false }] } },
    "warning replica_halted",
    /shard 1 on n2 has halted at entry 57 \(increment\), which throws "TypeError: a bug"/,
  ],
  "a halted shard": [
    { facts: { haltedReplicas: [{ ...halt, haltsShard: true }] } },
    "bad shard_halted",
    /shard 1 has halted at entry 57 \(increment\).*flotilla recover plan/s,
  ],
  "periodic work that throws": [
    { facts: { dueFailures: [{ shard: 1, error: "TypeError" }] } },
    "warning periodic_work_failing",
    /periodic work of shard 1 throws a TypeError on n2/,
  ],
  "two releases": [{ facts: { release: "9 c" } }, "healthy upgrade_unfinished", /n2 \(9 c\)/],
  "too few shards": [
    { cluster: () => ({ recommendation: { add: 1, detail: "Large.", command: "c" } }) },
    "healthy shards_recommended",
  ],
  "no backup": [
    { backups: { ...backups, failuresInRow: 0 } },
    "healthy backup_missing",
    /--backup-target/,
  ],
  "a recent backup": [{ backups: { ...scheduled, lastVerified: { ageMs: 1500 } } }, "healthy"],
  "a schedule that waits": [
    { backups: { ...scheduled, schedule: { intervalMs: 1000, waiting: "this is a drill" } } },
    "healthy backup_missing",
    /wait: this is a drill.*run `flotilla backup/s,
    /next backup/,
  ],
  "a failing schedule beside a manual backup": [
    {
      backups: {
        ...scheduled,
        lastBackup: { ageMs: 1 },
        failuresInRow: 1,
        lastFailure: { nodeId: "n1", ageMs: 9, reason: "x" },
      },
    },
    "healthy backup_missing backup_failing",
    /No verified backup yet/,
  ],
  "an archive that has missed five segments": [archive(59_000), "healthy"],
  "an archive that has missed six": [
    archive(61_000),
    "healthy continuous_backup_behind",
    /is full/,
  ],
  "a standby": [standby(1000), "healthy standby", /standby of \/b.*flotilla promote/],
  "a standby without a follower": [standby(61_000), "warning standby_stalled standby", /--follow/],
  "a standby whose source has lost changes": [
    standby(1000, 1, 3, true),
    "warning standby_diverged standby",
    /--without-target.*--discard c\/3/,
  ],
  "a source whose standby was promoted": [
    archive(1, "b"),
    "warning standby_promoted",
    /--overrule/,
  ],
  "a standby that is nine minutes behind": [standby(1000, 540_000), "healthy standby"],
  "a standby whose follower runs without progress": [
    standby(1000, 660_000),
    "healthy standby standby_behind",
    /11 min.*--follow/,
    /not whole/,
  ],
  "a standby whose follower keeps failing in a change": [
    standby(1000, 660_000, 4),
    "healthy standby standby_behind",
    /not whole/,
  ],
};

function archive(ageMs: number, promotedStandbyId: string | null = null) {
  const continuous = {
    ageMs,
    intervalMs: 10_000,
    waiting: "the target is full",
    promotedStandbyId,
  };
  return { backups: { ...scheduled, lastVerified: { ageMs: 1500 }, continuous } };
}

function standby(silentMs: number, lagMs = 1, applying = 3, hasDiverged = false) {
  const place = { target: "/b", chain: "c", applied: 3, applying, point_at: "noon" };
  const body = { ...place, lag_ms: lagMs, follower_silent_ms: silentMs, has_diverged: hasDiverged };
  return { cluster: () => ({ restoring_backup_id: "b", standby: body }) };
}

for (const [name, [scene, expected, said, unsaid]] of Object.entries(cases)) {
  test(`${name} gives ${expected}`, () => {
    const { health, isHealthy, findings } = verdictIn(scene);
    const codes = findings.map(({ code }) => code);
    assert.equal([isHealthy ? "healthy" : health, ...codes].join(" "), expected);
    const words = findings.map(({ detail, next }) => `${detail} ${next}`).join("\n");
    assert.match(words, said ?? /^/);
    assert.doesNotMatch(words, unsaid ?? /undefined|NaN/);
    findings.forEach(({ next }) => assert.match(next, /`.+`/));
  });
}

test("every finding has a case, and every problem that a node can find has an alert", () => {
  const tested = Object.values(cases).flatMap(([, expected]) => expected.split(" "));
  const file = new URL("../../deploy/prometheus/rules/alerts.yml", import.meta.url);
  const alerts = readFileSync(file, "utf8");
  for (const [code, rule] of Object.entries<FindingRule>(rules)) {
    assert.ok(tested.includes(code), code);
    if (rule.alert !== undefined || (severityOf(rule) === "problem" && code !== "foreign_node")) {
      assert.ok(alerts.includes(`- alert: ${rule.alert}\n`), code);
    }
  }
});

test("the view of a node with bad links counts last, although it reaches as many nodes", () => {
  const views = ["n3", "n1", "n2"].map((nodeId): ReportedView => {
    const nodes = three.map((id) => ({
      ...{ node_id: id, state: "active", is_connected: true },
      is_link_unstable: id === "n3" && nodeId !== "n3",
    }));
    return { url: nodeId, nodeId, document: clusterBodyOf({ epoch: "1", nodes, shards: [] }) };
  });
  assert.equal(bestFirst(views).at(-1)?.nodeId, "n3");
});

test("a malformed report of another node does not count", () => {
  const facts = plainFacts;
  assert.ok(isReport({ view: {}, facts }));
  for (const name of Object.keys(facts)) {
    assert.equal(isReport({ view: {}, facts: { ...facts, [name]: [{}] } }), false, name);
  }
  assert.equal(isReport({ view: null, facts }), false);
});
