import { kvModel } from "../../checkers/kv-model.ts";
import { checkLinearizable } from "../../checkers/linearizability.ts";
import { checkLocks } from "../../checkers/locks.ts";
import { checkQueues } from "../../checkers/queues.ts";
import { checkMortals } from "../../checkers/ttl.ts";
import { Client } from "../../workload/client.ts";
import type { Door, Doors } from "../../workload/door.ts";
import { History } from "../../workload/history.ts";
import type { Feature } from "../engine/coverage.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { Fillers } from "../node/fillers.ts";
import { HeldReads } from "../node/held-reads.ts";
import { type Senders, SimulatedDoors } from "../node/simulated-door.ts";
import { check } from "../violation.ts";

/** The clients of test/workload: keys, times to live, locks and queues. */
export function keys(stage: Stage): Part {
  const { scenario, time, note, generation } = stage;
  const { suffix } = generation;
  const history = new History();
  const nameOf = (place: string): string => place + suffix;
  const clients = Array.from({ length: scenario.clients.count }, (_, at) => {
    const own = { name: nameOf(`c${at + 1}`), random: stage.random.fork(), doors: doorsOf(stage) };
    return new Client({ ...own, scenario: scenario.clients, time, history, note, nameOf });
  });
  let heldReads: HeldReads | null = null;
  let fillers: Fillers | null = null;
  return {
    isRenewed: true,
    work: () => {
      const own = () => ({ time, history, random: stage.random.fork(), doors: doorsOf(stage) });
      const keys = Array.from({ length: scenario.clients.keys }, (_, at) =>
        nameOf(`register${at + 1}`),
      );
      if (!generation.isOver && stage.plan.disturbsFounding === true) {
        heldReads = scenario.clients.usesLeases ? new HeldReads({ ...own(), keys }) : null;
        fillers = scenario.weights.strand > 0 ? new Fillers(own()) : null;
      }
      [...clients, heldReads, fillers].forEach((each) => each?.start());
    },
    stop: () => Promise.all([...clients, heldReads, fillers].map(async (each) => each?.stop())),
    check: async () => {
      if (!generation.isOver) {
        await readAll(clients[0] as Client, history);
      }
      checkHistory(stage, history);
      for (const { key, value } of fillers?.refused ?? []) {
        const place = stage.oracle.placeOf(key, value);
        check(place === null, "refused-is-not-done", () => `${key}=${value} is in ${place?.shard}`);
      }
    },
  };
}

const featureOf: Partial<Record<keyof Door, Feature>> = {
  ...{ writeMortal: "ttl", writeMember: "ttl" },
  ...{ acquire: "locks", contends: "locks", keep: "locks", release: "locks", writeFenced: "locks" },
  ...{ addJob: "queues", takeJob: "queues", finishJob: "queues" },
};

/** Returns doors that tell the coverage which feature each request has used. */
function doorsOf(stage: Stage): Doors {
  const { generation } = stage;
  const senders: Senders = new Map();
  return {
    ask: (writes, run) => {
      let feature: Feature = "keys";
      const get = (door: Door, method: keyof Door): unknown => {
        feature = featureOf[method] ?? "keys";
        return door[method].bind(door);
      };
      const doors = new SimulatedDoors(
        stage.clientsOf(() => feature, generation),
        senders,
      );
      return doors.ask(writes, (door) => run(new Proxy(door, { get })));
    },
  };
}

/** Reads every key once more, so that the checks find lost writes. */
async function readAll(client: Client, history: History): Promise<void> {
  const read = async (key: string): Promise<void> => {
    const pair = /^\{(.*)\}$/.exec(key)?.[1];
    for (let left = 3; left > 0; left--) {
      await (pair === undefined ? client.read(key) : client.readPair(pair));
    }
  };
  await Promise.all([client.lookForJobs(), ...history.keys.map(read)]);
}

function checkHistory({ scenario, count, network }: Stage, history: History): void {
  for (const key of history.keys) {
    const verdict = checkLinearizable(kvModel, history.of(key));
    check(verdict !== "violation", "linearizable", () => `the history of ${key}`);
    count("histories", verdict);
  }
  const { grants, fencedWrites, lostWaits, mortals, jobs } = history;
  const problems = {
    locks: checkLocks(grants, fencedWrites, lostWaits),
    ttl: checkMortals(mortals, scenario.drift),
    queues: checkQueues(jobs, scenario.drift, network.resetsMs),
  };
  for (const [promise, [first]] of Object.entries(problems)) {
    check(first === undefined, promise, () => String(first));
  }
}
