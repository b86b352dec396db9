import assert from "node:assert/strict";
import { test } from "node:test";
import { judge, type NodeLoad } from "../../client/cli/cluster.ts";
import { diagnose } from "../../client/cli/health/findings.ts";
import { combine } from "../../client/cli/health/state.ts";
import type { View } from "../../client/cli/health/survey.ts";

const ids = ["n1", "n2", "n3", "n4", "n5"];

/** Returns the view of a node in a cluster with one shard, of which every node has a replica. */
function viewOf(nodeId: string, reached: string[], leader: string, term = 1): View {
  const nodes = ids.map((id) => ({
    node_id: id,
    is_connected: id === nodeId || reached.includes(id),
  }));
  const local = { role: leader === nodeId ? "leader" : "follower", term };
  const shards = [{ shard: 1, leader, voters: ids, local }];
  return {
    url: `http://${nodeId}`,
    nodeId,
    document: { epoch: "1", feature_level: 3, nodes, shards },
  };
}

function stateOf(first: View, ...others: View[]) {
  const state = combine({ views: [first, ...others], foreignUrls: [], silences: new Map() });
  const { health, sentences } = judge(state);
  return { state, verdict: `${health}: ${sentences.join(" ")}` };
}

test("a deposed leader that is cut off does not decide the state", () => {
  const rest = ids.slice(1);
  const { state, verdict } = stateOf(
    viewOf("n1", [], "n1"),
    ...rest.map((id) => viewOf(id, rest, "n2", 2)),
  );
  assert.match(verdict, /^warning: Not reachable: n1\. .*n1 runs, but is cut off.*All keys can/);
  assert.equal(state.shards[0]?.leader, "n2");
});

test("a split and a single broken link are disagreements", () => {
  const [small, large] = [ids.slice(0, 2), ids.slice(2)];
  const split = stateOf(
    viewOf("n1", small, "n1"),
    viewOf("n2", small, "n1"),
    ...large.map((id) => viewOf(id, large, "n3", 2)),
  );
  assert.match(split.verdict, /^warning: .*n1 does not reach n3, n4, n5/);
  assert.equal(split.state.shards[0]?.leader, "n3");
  const link = stateOf(viewOf("n1", ids, "n1"), viewOf("n2", ids.slice(0, 4), "n1"));
  assert.match(link.verdict, /^warning: The nodes disagree: n2 does not reach n5,[^.]*\.$/);
});

test("the view of a minority is named as such", () => {
  assert.match(stateOf(viewOf("n1", [], "n1")).verdict, /^bad: .*only the view of n1/);
});

test("doctor suggests a removal only while the shards have their majorities", () => {
  const nextFor = (reached: string[]) =>
    diagnose({ ...stateOf(viewOf("n1", reached, "n1")), backups: null, metrics: new Map() }).find(
      ({ detail }) => detail.startsWith("n5 is not reachable"),
    )?.next ?? "";
  assert.match(nextFor(ids.slice(0, 4)), /flotilla remove n5/);
  assert.match(nextFor([]), /flotilla recover plan/);
});

test("doctor finds nothing in a sound cluster, and reads risks from metrics", () => {
  const { state } = stateOf(
    viewOf("n1", ids, "n1"),
    ...ids.slice(1).map((id) => viewOf(id, ids, "n1")),
  );
  const found = (...lines: string[]) =>
    diagnose({ state, backups: null, metrics: new Map([["n2", lines.join("\n")]]) }).map(
      ({ severity, detail }) => `${severity}: ${detail}`,
    );
  assert.deepEqual(found("flotilla_storage_disk_low 0", 'flotilla_jobs{state="active"} 1'), []);
  assert.match(
    found(
      'flotilla_certificate_remaining_seconds{use="peers"} 7200',
      'flotilla_jobs{state="waiting"} 1',
      "flotilla_storage_disk_low 1",
    ).join("\n"),
    /^problem: The disk of n2.*\nrisk: A certificate of n2 expires in 2 h.*\nrisk: A change/,
  );
});

test("a node that denies its leadership is not shown as the leader", () => {
  const [voter, reader] = [viewOf("n1", ["n5"], ""), viewOf("n5", ["n1"], "n1")];
  const local = { role: "preCandidate", term: 1 };
  const shards = [{ shard: 1, leader: null, leader_unknown_ms: 25_000, voters: ids, local }];
  const { state, verdict } = stateOf({ ...voter, document: { ...voter.document, shards } }, reader);
  assert.equal(state.shards[0]?.leader, null);
  assert.doesNotMatch(verdict, /disagree/);
  assert.equal(stateOf(viewOf("n2", ids, "n1")).state.shards[0]?.leader, "n1");
});

/** Returns what `status` and `doctor` say about a namespace whose replica on n5 is far behind. */
function aboutNamespace(usage: object, cluster = {}, metrics = "") {
  const [first, ...others] = ids.toReversed().map((id) => {
    const view = viewOf(id, ids, "n1");
    const old = { applied_index: "1", used_bytes: 0, quota_bytes: 1000, is_loading: false };
    const own = id === "n5" && "used_bytes" in usage ? old : { applied_index: "9", ...usage };
    const local = { role: id === "n1" ? "leader" : "follower", ...own };
    const shards = [{ shard: 1, namespace: "app", leader: "n1", voters: ids, local }];
    return { ...view, document: { ...view.document, ...cluster, shards } };
  });
  assert.ok(first);
  const { state, verdict } = stateOf(first, ...others);
  const findings = diagnose({ state, backups: null, metrics: new Map([["n1", metrics]]) });
  const lines = findings.map(({ severity, detail, next }) => `${severity}: ${detail} ${next}`);
  return { verdict, findings: lines.join("\n") };
}

test("status and doctor name a namespace that is full, or nearly so", () => {
  const using = (bytes: number) => aboutNamespace({ used_bytes: bytes, quota_bytes: 1000 });
  for (const sound of [using(799), aboutNamespace({})]) {
    assert.deepEqual(sound, { verdict: "good: All nodes and shards work.", findings: "" });
  }
  assert.match(using(800).verdict, /^good: .*app uses 80 %/);
  assert.match(using(800).findings, /^risk: .*app uses 80 %.*create app --quota/);
  assert.match(using(990).verdict, /^good: .*app uses 99 %/);
  assert.match(using(5900).verdict, /^warning: .*app is full.*create app --quota.*etcdctl compact/);
  assert.match(using(1000).findings, /^problem: .*app is full.*create app --quota/);
});

test("status names full disks, and warns when they stop the writes of a shard", () => {
  const withFull = (...full: string[]) => {
    const { state } = stateOf(viewOf("n1", ids, "n1"));
    const load = { isDiskLow: true } as NodeLoad;
    const nodes = state.nodes.map((node) => (full.includes(node.id) ? { ...node, load } : node));
    const { health, sentences } = judge({ ...state, nodes });
    return `${health}: ${sentences.join(" ")}`;
  };
  assert.doesNotMatch(withFull(), /disk/);
  assert.match(withFull("n2", "n3"), /^good: .*Nearly full disks: n2, n3\./);
  assert.match(withFull("n2", "n3", "n4"), /^warning: .*Writes .* to shard 1 are refused/);
});

test("status and doctor name a namespace that is being loaded", () => {
  const usage = { used_bytes: 2000, quota_bytes: 1000, is_loading: true };
  const { verdict, findings } = aboutNamespace(usage);
  assert.match(verdict, /^warning: The namespace app refuses clients.*namespace delete app/);
  assert.match(
    findings,
    /^problem: The namespace app refuses clients.*namespace delete app[^\n]*$/,
  );
  const whole = aboutNamespace(usage, { restoring_backup_id: "b" });
  assert.doesNotMatch(whole.verdict + whole.findings, /namespace delete/);
});

test("doctor says how namespaces give space back to a full disk", () => {
  const low = "flotilla_storage_disk_low 1";
  assert.match(aboutNamespace({}, {}, low).findings, /del --prefix.*etcdctl compact.*ace delete/);
  const { state } = stateOf(viewOf("n1", ids, "n1"));
  const [native] = diagnose({ state, backups: null, metrics: new Map([["n1", low]]) });
  assert.match(native?.next ?? "", /del --prefix`\.$/);
});
