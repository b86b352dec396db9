import type { ClusterState, ReportedNode } from "../../../cluster/health/evidence.ts";
import { after } from "../../base/time.ts";
import type { Input } from "../base/input.ts";
import { bold, formatOf, mark, sizeText, tableText, write } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { examinationText, examine } from "./examine.ts";
import { readCluster } from "./read-cluster.ts";

const shardsShown = 10;

/** Shows the findings, the load of each node and the busiest shards, again and again. */
export async function top(input: Input, { caller }: Connection): Promise<void> {
  const intervalMs = input.duration("interval") ?? 2000;
  const rounds = input.count("count", Number.MAX_SAFE_INTEGER);
  let { state: before } = await readCluster(caller);
  let beforeMs = performance.now();
  for (let round = 0; round < rounds; round++) {
    await new Promise<void>((resolve) => after(intervalMs, resolve));
    const found = await examine(caller);
    const { state, health, findings } = found;
    const timeMs = performance.now();
    if (formatOf(input) === "json") {
      const shards = state.shards.map(({ id, leader, applied }) => ({ id, leader, applied }));
      await write(`${JSON.stringify({ nodes: state.nodes, shards, health, findings })}\n`);
    } else {
      const tables = await screen(before, state, (timeMs - beforeMs) / 1000);
      const text = `${examinationText(found)}\n\n${tables}`;
      await write(`${process.stdout.isTTY ? "\u001b[H\u001b[J" : ""}${text}\n`);
    }
    before = state;
    beforeMs = timeMs;
  }
}

async function screen(before: ClusterState, state: ClusterState, seconds: number): Promise<string> {
  const nodes = await tableText(
    ["node", "reads/s", "writes/s", "busy", "processor", "memory", "failed/s"],
    state.nodes.map((node) =>
      nodeRow(
        before.nodes.find(({ id }) => id === node.id),
        node,
        seconds,
      ),
    ),
  );
  const rates = state.shards
    .map((shard) => ({
      shard,
      rate:
        (shard.applied - (before.shards.find(({ id }) => id === shard.id)?.applied ?? 0)) / seconds,
    }))
    .sort((a, b) => b.rate - a.rate)
    .slice(0, shardsShown);
  const shards = await tableText(
    ["shard", "leader", "changes/s"],
    rates.map(({ shard, rate }) => [String(shard.id), shard.leader ?? "none", rate.toFixed(0)]),
  );
  return `${bold("Nodes")}\n${nodes}\n\n${bold("Busiest shards")}\n${shards}`;
}

function nodeRow(
  before: ReportedNode | undefined,
  { id, load }: ReportedNode,
  seconds: number,
): string[] {
  const earlier = before?.load ?? null;
  if (load === null || earlier === null || load.uptimeMs < earlier.uptimeMs) {
    return [id, load === null ? mark("down", "bad") : "started"];
  }
  const perSecond = (now: number, then: number): string => ((now - then) / seconds).toFixed(0);
  const share = (now: number, then: number): string =>
    `${((now - then) / seconds / 10).toFixed(0)} %`;
  return [
    id,
    perSecond(load.reads, earlier.reads),
    perSecond(load.writes, earlier.writes),
    share(load.busyMs, earlier.busyMs),
    share(load.processorMs, earlier.processorMs),
    sizeText(load.memoryBytes),
    perSecond(load.failed, earlier.failed),
  ];
}
