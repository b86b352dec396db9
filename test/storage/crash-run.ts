import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { findGenerations } from "../../storage/log/open-log.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { dump } from "./actor.ts";
import type { CrashOrder } from "./crash-worker.ts";
import { generateTurns } from "./workload.ts";

export interface Death {
  readonly isKilled: boolean;
  /** Number of turns that the process reported as durable. */
  readonly acknowledged: number;
}

/** Runs the workload in a separate process until it kills itself. */
export async function liveAndDie(
  order: CrashOrder,
  environment: NodeJS.ProcessEnv = {},
): Promise<Death> {
  const worker = join(import.meta.dirname, "crash-worker.ts");
  const child = spawn(process.execPath, [worker, JSON.stringify(order)], {
    stdio: ["ignore", "pipe", "inherit"],
    env: { ...process.env, ...environment },
  });
  const [output] = await Promise.all([text(child.stdout), once(child, "exit")]);
  return {
    isKilled: child.signalCode === "SIGKILL",
    acknowledged: output.match(/^ack /gm)?.length ?? 0,
  };
}

/**
 * Checks that the store has all acknowledged turns, and the turn after them either completely or
 * not at all.
 */
export async function judge(order: CrashOrder, acknowledged: number): Promise<void> {
  const states = ["[]", ...generateTurns(order.seed, order.turns).map(({ expected }) => expected)];
  const directory = await DataDirectory.open({
    path: order.path,
    nodeId: NodeId("n1"),
    clusterId: null,
  });
  try {
    const store = new DatabaseLogStore(directory.databases, directory.turnMarker);
    const recovered = await store.recover();
    const found = await dump(directory.database, recovered);
    assert.ok(
      found === states[acknowledged] || found === states[acknowledged + 1],
      `the store has neither the state after turn ${acknowledged} nor the next state: ${JSON.stringify(order)}`,
    );
    assert.ok(recovered.every(({ verdict }) => verdict.type === "ok"));
    await store.collectGarbage();
    const kept = await findGenerations(directory.database);
    const shards = recovered.map(({ shard }) => shard);
    assert.ok(
      kept.every(({ shard }) => shards.includes(shard)),
      "no data of removed shards may remain",
    );
  } finally {
    await directory.close();
  }
}
