import { writeSync } from "node:fs";
import { flushCompileCache } from "node:module";
import { NodeId } from "../../cluster/types.ts";
import type { Database, DatabaseBatch } from "../../storage/disk/database.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { Actor } from "./actor.ts";
import { Prng } from "../support/prng.ts";
import { generateTurns } from "./workload.ts";

/**
 * The argument of this program, as JSON. The program runs a generated workload on a real store and
 * kills itself with SIGKILL at a crash point. `point` is `phase:moment`, where the moment is
 * before, during or after a write. The program prints "ack n" when n turns are durable.
 */
export interface CrashOrder {
  readonly path: string;
  readonly seed: number;
  readonly turns: number;
  readonly point: string;
  /** Number of visits to the crash point. The program kills itself at the last visit. */
  readonly hit: number;
  readonly writeBufferBytes: number;
  /** Whether most entries and values go to payload files, which are collected all the time. */
  readonly hasPayloads?: boolean;
}

// A killed process does not save its compiled code, so the next one would compile it all again.
flushCompileCache();

const order: CrashOrder = JSON.parse(process.argv[2] ?? "{}");
const random = new Prng(order.seed ^ order.hit);
let phase = "recovery";
let hits = 0;

function reach(moment: string, inPhase = phase): boolean {
  return `${inPhase}:${moment}` === order.point && ++hits === order.hit;
}

function die(): never {
  process.kill(process.pid, "SIGKILL");
  for (;;) {
    // Wait for the signal.
  }
}

/** Kills the process up to 500 microseconds after a write was passed to another thread. */
function dieDuring(): never {
  const end = performance.now() + random.next() / 2;
  while (performance.now() < end) {
    // Wait while LevelDB writes in its own thread.
  }
  die();
}

async function around<T>(inPhase: string, write: () => Promise<T>): Promise<T> {
  if (reach("before", inPhase)) {
    die();
  }
  const result = write();
  if (reach("during", inPhase)) {
    dieDuring();
  }
  await result;
  if (reach("after", inPhase)) {
    die();
  }
  return result;
}

/** Adds crash points to a real database, so that production code needs none. */
function withCrashPoints(database: Database): Database {
  return {
    getSync: (key, snapshot) => database.getSync(key, snapshot),
    iterate: (range, options) => database.iterate(range, options),
    sizeOf: (range) => database.sizeOf(range),
    partBytesMin: database.partBytesMin,
    clear: (range) => around("clear", () => database.clear(range)),
    close: () => database.close(),
    get failure(): Error | null {
      return database.failure;
    },
    batch: () => {
      const batch = database.batch();
      const wrapped: DatabaseBatch = {
        put: (key, value, parts) => batch.put(key, value, parts),
        del: (key) => batch.del(key),
        get size(): number {
          return batch.size;
        },
        write: (sync) => around(phase, () => batch.write(sync)),
      };
      return wrapped;
    },
  };
}

const payloadLimits = {
  payloadBytesMin: 100,
  turnBytesMin: 150,
  fileBytesMax: 2000,
  roundMs: 0,
  quietMs: 0,
};

if (reach("before", "open")) {
  die();
}
const opening = DataDirectory.open({
  path: order.path,
  nodeId: NodeId("n1"),
  clusterId: null,
  writeBufferBytes: order.writeBufferBytes,
  ...(order.hasPayloads === true ? { payloadLimits } : {}),
});
if (reach("during", "open")) {
  setTimeout(die, random.next() * 15);
}
const directory = await opening;
if (reach("after", "open")) {
  die();
}
const database = withCrashPoints(directory.database);
const log = withCrashPoints(directory.log);
const store = new DatabaseLogStore({ log, state: database }, directory.turnMarker);
await store.recover();
const actor = new Actor(database, store, (entered) => (phase = entered));
let done = 0;
for (const turn of generateTurns(order.seed, order.turns)) {
  await actor.run(turn);
  done++;
  directory.payloads.tick(done, false);
  writeSync(1, `ack ${done}\n`);
}
phase = "garbage";
await store.collectGarbage();
if (reach("before", "close")) {
  die();
}
const closing = directory.close();
if (reach("during", "close")) {
  dieDuring();
}
await closing;
writeSync(1, "end\n");
