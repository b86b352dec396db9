import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { ringOf } from "../../client/connection/http/wire.ts";
import type { ClusterBody, ShardBody } from "../../cluster/health/cluster-body.ts";
import { Ring } from "../../cluster/sharding/ring.ts";
import type { Load } from "./measure.ts";
import { type Store, withFlotilla } from "./store.ts";
import { sum } from "./table.ts";

const machines = 3;
const shardsPerNode = 2;

/**
 * Starts a cluster for each number of processes per machine, and calls `use` while all run. Three
 * nodes found each cluster. The others join it, and the balancer gives them their replicas.
 */
export async function withGrownClusters<T>(
  directory: string,
  [processes, ...others]: readonly number[],
  use: (clusters: readonly GrownCluster[]) => Promise<T>,
  checkout?: string,
): Promise<T> {
  if (processes === undefined) {
    return use([]);
  }
  const nodes = machines * processes;
  const ids = Array.from({ length: nodes }, (_, at) => {
    const process = Math.floor(at / machines) + 1;
    return `n${(at % machines) + 1}${process === 1 ? "" : `.${process}`}`;
  });
  const options = {
    directory: join(directory, `processes-${processes}`),
    nodes,
    shards: shardsPerNode * nodes,
    replicationFactor: machines,
    checkout,
    cluster: {
      ids,
      founders: machines,
      flagsOf: (id: string) => [`--machine=${id.split(".")[0]}`],
    },
  };
  return withFlotilla(options, async (store) => {
    const cluster = new GrownCluster(store, ids);
    await cluster.balanced();
    return withGrownClusters(directory, others, (rest) => use([cluster, ...rest]), checkout);
  });
}

/** A cluster on three machines with equally many processes. */
export class GrownCluster {
  readonly store: Store;
  /** The nodes, in the order of `store.urls`. */
  readonly ids: readonly string[];
  /** The node that should lead each shard with keys. */
  readonly #leaders = new Map<number, string>();

  constructor(store: Store, ids: readonly string[]) {
    this.store = store;
    this.ids = ids;
  }

  get processes(): number {
    return this.ids.length / machines;
  }

  /** Resolves when all nodes have their share of the replicas, and no job runs. */
  async balanced(): Promise<void> {
    await until("the replicas are not spread evenly", 180, async () => {
      const { jobs } = await this.#get<{ jobs: readonly { state: string }[] }>("/v1/jobs");
      const voters = (await this.#shards()).flatMap((shard) => shard.voters);
      const counts = this.ids.map((id) => voters.filter((voter) => voter === id).length);
      const isEven = Math.max(...counts) - Math.min(...counts) <= 2;
      return isEven && !jobs.some(({ state }) => state === "running");
    });
    const sets = new Set((await this.#shards()).map(({ voters }) => voters.toSorted().join()));
    console.log(`${this.ids.length} nodes have grown; sets of voters: ${sets.size}`);
  }

  /**
   * Gives each node an equal share of the leaderships, by an operator's transfers. Otherwise they
   * would gather between two rounds, and need longer than a round to spread again.
   */
  async spreadLeaders(): Promise<void> {
    const led = (id: string): number => [...this.#leaders.values()].filter((l) => l === id).length;
    for (const { shard, voters } of await this.#shards()) {
      const [to = ""] = voters.toSorted((a, b) => led(a) - led(b));
      this.#leaders.set(shard, to);
      await this.#get(`/v1/shards/${shard}/transfer?to=${to}`, "POST");
    }
    await this.leadersInPlace();
  }

  /** Resolves when each shard is led by the node that `spreadLeaders` has chosen. */
  leadersInPlace(): Promise<void> {
    return until("the chosen nodes do not lead", 20, async () =>
      (await this.#shards()).every(({ shard, leader }) => leader === this.#leaders.get(shard)),
    );
  }

  /** Returns Lua for wrk with which each thread uses only the keys that its node leads. */
  async routingLua({ prefix, keys }: Load): Promise<string> {
    const ring = new Ring(ringOf(await this.#get("/v1/cluster/tokens")));
    const numbers = Array.from({ length: keys }, (_, at) => at + 1);
    const led = Map.groupBy(numbers, (n) =>
      this.#leaders.get(ring.shardOf(Buffer.from(prefix + n))),
    );
    const lists = this.ids.map((id) => {
      if (!led.has(id)) {
        throw new Error(`${id} leads none of the keys`);
      }
      return `{${led.get(id)?.join()}}`;
    });
    return `
local led = { ${lists.join(", ")} }
randomKey = function() return "${prefix}" .. led[seed][math.random(#led[seed])] end
`;
  }

  /** Returns the number of frames that all nodes have sent since their start. */
  async sentFrames(): Promise<number> {
    const pages = await Promise.all(
      this.store.urls.map(async (url) => (await fetch(`${url}/metrics`)).text()),
    );
    const lines = pages.join("\n").matchAll(/^flotilla_peer_frames_total\{.*"sent".*\} (\S+)$/gm);
    return sum([...lines].map(([, count]) => Number(count)));
  }

  async #shards(): Promise<readonly ShardBody[]> {
    return (await this.#get<ClusterBody>("/v1/cluster")).shards.filter(({ shard }) => shard !== 0);
  }

  async #get<T>(path: string, method = "GET"): Promise<T> {
    const response = await fetch(`${this.store.urls[0]}${path}`, { method });
    if (!response.ok) {
      throw new Error(`${method} ${path}: ${await response.text()}`);
    }
    return (await response.json()) as T;
  }
}

async function until(
  problem: string,
  seconds: number,
  isSo: () => Promise<boolean>,
): Promise<void> {
  const deadlineMs = performance.now() + 1000 * seconds;
  while (!(await isSo())) {
    if (performance.now() > deadlineMs) {
      throw new Error(`${problem} after ${seconds} s`);
    }
    await delay(500);
  }
}
