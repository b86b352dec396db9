import assert from "node:assert/strict";
import { test } from "node:test";
import { judge } from "../../client/cli/cluster.ts";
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
