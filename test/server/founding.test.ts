import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import type {
  Hello,
  HelloRequest,
  HelloResponse,
} from "../../cluster/multiraft/interfaces/transport.ts";
import { NodeId } from "../../cluster/types.ts";
import { type ClusterEntry, Joiner } from "../../server/node/membership/joiner.ts";
import { Founding, mapOf } from "../../server/node/membership/founding.ts";
import {
  type Identity,
  type Membership,
  noMembership,
} from "../../storage/directory/identity-file.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { VirtualTime } from "../sim/node/virtual-time.ts";

const ids = ["n1", "n2", "n3"].map(NodeId);

const nothing = (): void => {};
const silent = { debug: nothing, info: nothing, warn: nothing, error: nothing, fatal: nothing };

/** Nodes that create a cluster and then do nothing. Time is virtual. */
class World {
  readonly time = new VirtualTime();
  readonly random: Prng;
  readonly nodes: ReadonlyMap<NodeId, Founder>;
  /** The cluster that each instance has founded, by the id of the instance. */
  readonly founded = new Map<string, string>();
  /**
   * The cluster map: the instance of each node. Null until a majority of the founders has founded
   * the cluster.
   */
  #records: Map<NodeId, string> | null = null;
  #epoch = 1;

  constructor(worldSeed: number) {
    this.random = new Prng(worldSeed);
    this.nodes = new Map(ids.map((id) => [id, new Founder(id, this)]));
  }

  delay(): Promise<void> {
    const isSlow = this.random.chance(0.15);
    return this.time.pause(this.random.next() * (isSlow ? 90 : 5));
  }

  /**
   * Records that an instance has founded a cluster. The simulated cluster has a map as soon as a
   * majority of its nodes has founded it.
   */
  begin(instanceId: string, entry: Extract<ClusterEntry, { type: "founder" }>): void {
    const { clusterId, nodes } = entry.map;
    assert.equal(
      this.founded.get(instanceId) ?? clusterId,
      clusterId,
      "a data directory must not belong to two clusters",
    );
    this.founded.set(instanceId, clusterId);
    const living = nodes.filter(({ id, instanceId: each }) => {
      const { identity } = this.nodes.get(id) ?? {};
      return identity?.instanceId === each && this.founded.get(each) === clusterId;
    });
    if (living.length * 2 > nodes.length) {
      this.#records ??= new Map(nodes.map((node) => [node.id, node.instanceId]));
    }
  }

  record({ hello, replaces }: HelloRequest): HelloResponse["record"] {
    const records = this.#records;
    const known = records?.get(hello.nodeId);
    if (records === null || known === undefined) {
      return null;
    }
    if (known === replaces) {
      records.set(hello.nodeId, hello.instanceId);
      this.#epoch += 1;
    }
    const instanceId = records.get(hello.nodeId) ?? null;
    const featureLevel = newestFeatureLevel;
    return { epoch: this.#epoch, instanceId, isConnected: false, isReachable: false, featureLevel };
  }
}

/** A node whose directory can be wiped and whose process can be killed. */
class Founder {
  readonly id: NodeId;
  readonly #world: World;
  identity: Identity;
  #founding: Founding | null = null;
  #wipes = 0;
  #process = 0;

  constructor(id: NodeId, world: World) {
    this.id = id;
    this.#world = world;
    this.identity = this.#newIdentity();
  }

  wipe(): void {
    this.kill();
    this.#wipes += 1;
    this.identity = this.#newIdentity();
  }

  kill(): void {
    this.#process += 1;
    this.#founding = null;
  }

  async start(): Promise<void> {
    this.#process += 1;
    const process = this.#process;
    const isDead = (): boolean => process !== this.#process;
    const never = new Promise<never>(() => {});
    const alive = <T>(value: T): T | Promise<never> => (isDead() ? never : value);
    const { time } = this.#world;
    const home = {
      identity: this.identity,
      remember: async (changes: Partial<Membership>): Promise<void> => {
        await this.#world.delay();
        await alive(null);
        this.identity = { ...this.identity, ...changes };
        home.identity = this.identity;
      },
    };
    const own = (): Hello => this.#hello();
    const config = { shards: 2, replicationFactor: 3, awaitRestore: false };
    const founding = new Founding({ config, home, founders: ids, hello: own });
    this.#founding = founding;
    if (this.identity.clusterId !== null) {
      return;
    }
    const others = new Map(ids.filter((id) => id !== this.id).map((id) => [id, id]));
    const joiner = new Joiner({
      founding,
      own,
      others,
      joins: [],
      abandons: null,
      ask: async (address, request) => {
        await this.#world.delay();
        const answer = this.#world.nodes.get(NodeId(address))?.answer(request);
        const response = await Promise.race([answer, time.pause(100)]);
        await this.#world.delay();
        await alive(null);
        if (response === undefined) {
          throw new Error("nobody is there");
        }
        return response;
      },
      log: silent,
      clock: () => time.now,
      pause: () => time.pause(50),
      isStopped: isDead,
    });
    const { accepted } = this.identity;
    const begun = this.#world.founded.has(this.identity.instanceId) && accepted && mapOf(accepted);
    if (!begun) {
      founding.open();
    }
    const entry = begun ? { type: "founder" as const, map: begun } : await joiner.enter();
    if (entry?.type === "founder") {
      await this.#world.delay();
      await alive(null);
      this.#world.begin(this.identity.instanceId, entry);
      await home.remember({ clusterId: entry.map.clusterId });
    } else if (entry !== null) {
      await home.remember({ clusterId: entry.clusterId });
    }
  }

  async answer(request: HelloRequest): Promise<HelloResponse> {
    const founding = this.#founding;
    if (founding === null) {
      throw new Error("connection refused");
    }
    const objection = request.proposal && (await founding.consider(request.proposal));
    const { clusterId } = this.identity;
    const record = clusterId === null ? null : this.#world.record(request);
    const { accepted } = this.identity;
    const members = new Map<NodeId, string>();
    return { hello: this.#hello(), accepted, objection, record, members, recordedAs: null };
  }

  #newIdentity(): Identity {
    const instanceId = `${this.id}-${this.#wipes}`;
    return { ...noMembership, nodeId: this.id, instanceId, incarnation: 1 };
  }

  #hello(): Hello {
    return {
      ...this.identity,
      peerAddress: `${this.id}:1`,
      httpAddress: `${this.id}:2`,
      featureLevel: newestFeatureLevel,
      zone: "a",
      recordedEpoch: 0,
      loyaltyMs: 0,
    };
  }
}

test(`directories wiped at any moment of a founding leave one cluster (SEED=${seed})`, async () => {
  const runs = Number(process.env["RUNS"] ?? 300);
  for (let run = 0; run < runs; run++) {
    const world = new World(seed + run);
    const { time, random, nodes } = world;
    const isOver = (): boolean => false;
    nodes.forEach((node) => time.after(random.next() * 100, () => void node.start()));
    // Only the node `victim` can lose its directory, but every node can be killed.
    const victim = random.pick([...nodes.values()]);
    for (let fault = random.between(1, 4); fault > 0; fault--) {
      const isWipe = random.chance(0.6);
      const node = isWipe ? victim : random.pick([...nodes.values()]);
      time.after(random.next() * random.pick([30, 100, 250]), () => {
        if (isWipe) {
          node.wipe();
        } else {
          node.kill();
        }
        time.after(random.next() * 30, () => void node.start());
      });
    }
    await time.runUntil(5_000, isOver);
    const clusters = [...nodes.values()].map(({ identity }) => identity.clusterId);
    assert.equal(new Set(clusters).size, 1, `seed ${seed + run}: ${JSON.stringify(clusters)}`);
    assert.notEqual(clusters[0], null, `seed ${seed + run}: no cluster`);
  }
});
