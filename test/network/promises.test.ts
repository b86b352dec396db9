// Runs alone, because it checks how soon writes continue.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { HttpDoors } from "../chaos/http-doors.ts";
import { kvModel } from "../checkers/kv-model.ts";
import { checkLinearizable } from "../checkers/linearizability.ts";
import { Client } from "../support/client.ts";
import { busiestLeader, clusterSeenBy, keyOfEachShard } from "../support/cluster-view.ts";
import { eventually } from "../support/eventually.ts";
import { type Firewalls, needsFirewalls, startBehindFirewalls } from "../support/firewalls.ts";
import { isFullRun, limits } from "../support/limits.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { History } from "../workload/history.ts";
import { flap, rules } from "./faults.ts";
import { Lists } from "./lists.ts";

const ids = ["n1", "n2", "n3"];
const faultMs = 5000;

/** Each fault hits the node that leads most shards. */
const faults: Record<string, (walls: Firewalls, id: string, others: string[]) => unknown> = {
  "dropped packets": (walls, id) => walls.separate(id, "drop"),
  resets: (walls, id) => walls.separate(id, rules.reset),
  "a leader that cannot send": (walls, id, others) =>
    others.forEach((other) => walls.filter(id, other, "drop")),
  "a leader that cannot receive": (walls, id, others) =>
    others.forEach((other) => walls.filter(other, id, "drop")),
  "one broken link of three": (walls, id, others) => walls.separate(id, "drop", others.slice(1)),
  "20 % loss": (walls, id) => walls.separate(id, rules.loss),
  "the loss of large packets": (walls, id) => walls.separate(id, rules.large),
  "forgotten connections": (walls) => walls.forgetConnections(),
  flapping: (walls, id) => flap(walls, id, AbortSignal.timeout(faultMs)),
};

function leaderSeenBy(url = ""): Promise<string> {
  return eventually(
    "a leader",
    limits.settleMs,
    async () => busiestLeader(await clusterSeenBy(url)).id,
  );
}

test("transactions stay strictly serializable", needsFirewalls, async (context) => {
  context.diagnostic(`seed ${seed}`);
  const { urls, firewalls } = await startBehindFirewalls(context, { shards: 4 });
  const lists = new Lists(urls, new Prng(seed));
  context.after(() => lists.stop());
  for (const [name, begin] of Object.entries(faults)) {
    const [leader, before] = [await leaderSeenBy(urls[0]), lists.committed];
    await Promise.all([
      begin(
        firewalls,
        leader,
        ids.filter((id) => id !== leader),
      ),
      delay(faultMs),
    ]);
    firewalls.heal();
    const healed = lists.committed;
    context.diagnostic(`${healed - before} transactions during ${name}`);
    await eventually(`transactions after ${name}`, limits.settleMs, () =>
      Promise.resolve(lists.committed > healed + 50 || null),
    );
  }
  assert.deepEqual(await lists.check(), []);
});

test("lease reads are never old behind resets", needsFirewalls, async (context) => {
  const { urls, firewalls } = await startBehindFirewalls(context, { shards: 1 });
  const onSurprise = (what: string): never => assert.fail(what);
  const doors = new HttpDoors({ urls, timeoutMs: 200, random: new Prng(seed), onSurprise });
  const history = new History();
  for (const key of ["a", "b", "c"]) {
    const leader = await eventually("a leader with a lease", limits.settleMs, async () => {
      const { status, headers } = await new Client(urls).put(0, "probe", "");
      return status < 300 ? ids.indexOf(headers.get("flotilla-served-by") ?? "") : null;
    });
    const state = { isOver: false, written: 0 };
    const read = async (): Promise<void> => {
      const call = history.tick();
      const ending = await doors.askAt(leader, false, async (door) => {
        return { type: "got", record: await door.read(key, "lease") } as const;
      });
      history.ended(key, call, { type: "get" }, ending);
    };
    const write = async (): Promise<void> => {
      const [call, input] = [history.tick(), { type: "increment", by: 1 } as const];
      const ending = await doors.askAt((leader + 1) % 3, true, (it) => it.write(key, input, null));
      history.ended(key, call, input, ending);
      state.written += Number(ending.type === "done");
    };
    const clients = [read, write].map(async (work) => {
      while (!state.isOver) {
        await work();
        await delay(20);
      }
    });
    await delay(1500);
    firewalls.separate(ids[leader] ?? "", rules.reset);
    const goal = state.written + 30;
    await eventually("writes of a new leader", limits.settleMs, () =>
      Promise.resolve(state.written > goal || null),
    ).finally(() => (state.isOver = true));
    await Promise.all(clients);
    firewalls.heal();
    assert.equal(checkLinearizable(kvModel, history.of(key), 2_000_000), "linearizable");
    await eventually("the old leader is back", limits.settleMs, async () => {
      return (await new Client(urls).get(leader, key)).status === 200 || null;
    });
  }
});

test(
  "writes continue soon after all connections are forgotten",
  needsFirewalls,
  async (context) => {
    const { urls, firewalls } = await startBehindFirewalls(context, { shards: 4 });
    const keys = [...(await keyOfEachShard(urls[0] ?? "")).values()];
    const client = new Client(urls);
    const write = (key: string, node: number) =>
      client.sendUntilAnswered(node, `/v1/kv/${key}?timeout=250ms`, { method: "PUT", body: "v" });
    for (let round = 0; round < 3; round += 1) {
      await Promise.all(keys.map(write));
      await delay(2000);
      firewalls.forgetConnections();
      const startMs = performance.now();
      await Promise.all(keys.map(write));
      const tookMs = Math.round(performance.now() - startMs);
      context.diagnostic(`writes continued after ${tookMs} ms`);
      assert.ok(!isFullRun || tookMs < 3000, `${tookMs} ms`);
    }
  },
);
