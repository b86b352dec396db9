// Measures a large cluster in the simulator: `npm run simulate:scale -- --nodes 50 --shards 1024`.
// Simulated nodes need no processor time, so it counts frames, bytes and protocol steps.

import { parseArgs } from "node:util";
import { isActive } from "../../cluster/sharding/reconfiguration.ts";
import { encodeMap } from "../../cluster/sharding/map-json.ts";
import { Prng } from "../support/prng.ts";
import { make } from "../support/shard-harness.ts";
import type { Machine } from "./node/machine.ts";
import { isSettled, ScriptedCluster } from "./node/scripted-cluster.ts";

const { values } = parseArgs({
  options: {
    nodes: { type: "string", default: "50" },
    shards: { type: "string", default: "1024" },
  },
});
const [count, shards] = [Number(values.nodes), Number(values.shards)];
const zones = 5;
const replaceAfterMs = 5000;
const writesPerNode = 200;
const random = new Prng(1);
const zoneOf = (at: number) => ({ zone: `z${at % zones}` });
const running = (): Machine[] => cluster.machines.filter(({ isUp }) => isUp);
const present = () => cluster.node("n2").meta;

/** Returns the frames and bytes that each running node has sent so far. */
function sent(): { frames: number; bytes: number }[] {
  return running().map(({ process }) => {
    const peers = [...(process?.transport.status().values() ?? [])];
    return {
      frames: peers.reduce((sum, { sentFrames }) => sum + sentFrames, 0),
      bytes: peers.reduce((sum, { sentBytes }) => sum + sentBytes, 0),
    };
  });
}

/** Runs a phase, and prints its simulated time and what a node has sent per second. */
async function measure(name: string, run: () => Promise<void>): Promise<void> {
  const [before, startMs] = [sent(), cluster.time.now];
  await run();
  const seconds = (cluster.time.now - startMs) / 1000;
  const rates = (of: "frames" | "bytes", unit: number): string => {
    const each = sent().map((now, at) => (now[of] - (before[at]?.[of] ?? 0)) / seconds / unit);
    const mean = each.reduce((sum, rate) => sum + rate, 0) / each.length;
    return `${mean.toFixed(0)} (most: ${Math.max(...each).toFixed(0)})`;
  };
  const traffic = `${rates("frames", 1)} frames and ${rates("bytes", 1024)} KiB`;
  console.log(`${name}: ${seconds.toFixed(1)} s; a node sends ${traffic} per second`);
}

/** Advances the time until a condition holds, which is too costly to test after each event. */
async function poll(isSo: () => boolean): Promise<void> {
  for (const untilMs = cluster.time.now + 600_000; !isSo(); await cluster.pass(50)) {
    if (cluster.time.now > untilMs) {
      throw new Error(`not within ten minutes: ${isSo.toString()}`);
    }
  }
}

/** Sends writes of 256 bytes to every node for a second, and waits for their answers. */
async function write(): Promise<void> {
  let open = 0;
  for (let round = 0; round < writesPerNode; round++) {
    for (const { id } of running()) {
      const [{ loop, node }, key] = [cluster.process(id), `${id}/${round}`];
      const command = make.put(key, key.padEnd(256));
      open += 1;
      cluster.time.after((random.next() * 1000) / writesPerNode, () =>
        loop.enter("io", () => {
          const context = cluster.context(id);
          void node.router.execute(Buffer.from(key), command, context, null).then(() => open--);
        }),
      );
    }
    await cluster.pass(1000 / writesPerNode);
  }
  await cluster.until(() => open === 0, 10_000);
}

/** Waits until jobs have begun after the one with this id, and all have ended. */
function jobsAfter(id: number): Promise<void> {
  return poll(
    () =>
      (present().reconfigurations.at(-1)?.id ?? 0) > id &&
      !present().reconfigurations.some(isActive),
  );
}

const cluster = await ScriptedCluster.start(count, (at) => ({
  ...zoneOf(at),
  shards,
  replicationFactor: 3,
  replaceAfterMs,
}));
const { map } = present();
console.log(`the map has ${map === null ? 0 : Math.round(encodeMap(map).length / 1024)} KiB`);
await cluster.pass(5000);
await measure("idle", () => cluster.pass(2000));
await measure(`${writesPerNode} writes per second to each node`, write);

await measure("adding a fifth more nodes", async () => {
  const last = present().reconfigurations.at(-1)?.id ?? 0;
  for (let at = count; at < count * 1.2; at++) {
    await cluster.add(`n${at + 1}`, "n2", undefined, zoneOf(at)).start();
  }
  await jobsAfter(last);
});

const lost = cluster.machines.filter((_, at) => at % zones === 0);
const last = present().reconfigurations.at(-1)?.id ?? 0;
lost.forEach((machine) => machine.end("killed"));
await measure("a lost zone, until every shard has a leader", () =>
  poll(() =>
    running().every(
      (machine) =>
        isSettled(machine) &&
        [...(machine.process?.node.multiRaft.replicas() ?? [])].every(
          ({ raft }) => !lost.some(({ id }) => id === raft.leader),
        ),
    ),
  ),
);
await measure(`its replacement, which begins after ${replaceAfterMs} ms`, () => jobsAfter(last));
