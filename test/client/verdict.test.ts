import assert from "node:assert/strict";
import { test } from "node:test";
import { judge } from "../../client/cli/cluster.ts";

/** Judges a cluster with one shard, of which every node has a replica. */
function verdictOf(voters: string[], leader: string | null, down: string[], emptyVoters: string[]) {
  const isUp = (id: string) => !down.includes(id);
  const nodes = voters.map((id) => ({
    id,
    address: "",
    isUp: isUp(id),
    state: "active",
    load: null,
  }));
  const shard = { id: 1, leader, voters, learners: [], emptyVoters, applied: 0, lag: new Map() };
  const { health, sentences } = judge({ clusterId: "c", epoch: "1", nodes, shards: [shard] });
  return `${health}: ${sentences.join(" ")}`;
}

const three = ["n1", "n2", "n3"];

test("status tells nodes that are away from data that is gone", () => {
  const away = verdictOf(three, null, ["n2", "n3"], []);
  assert.match(
    away,
    /^bad: Not reachable: n2, n3\..*is back.*lost for good, run `flotilla recover/,
  );
  const mixed = verdictOf(three, null, ["n2"], ["n3"]);
  assert.match(mixed, /^bad: Not reachable: n2\. Running without their data: n3\..*is back/);
  for (const down of [[], ["n2", "n3"]]) {
    const gone = verdictOf(three, null, down, ["n2", "n3"]);
    assert.match(gone, /^bad: Running without their data: n2, n3\..*is gone.*recover plan/);
    assert.doesNotMatch(gone, /is back/);
  }
  assert.doesNotMatch(verdictOf(three, null, [], []), /recover|is back/);
});

test("status says when data has no redundancy, without changing the health", () => {
  assert.match(verdictOf(["n1"], "n1", [], []), /^good: All nodes and shards work\. No redundancy/);
  assert.match(verdictOf(three, null, [], ["n2", "n3"]), /No redundancy: only one copy of shard 1/);
  assert.equal(verdictOf(three, "n1", [], []), "good: All nodes and shards work.");
});
