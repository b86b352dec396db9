import { createHash } from "node:crypto";
import { messageOf } from "../../../cluster/errors.ts";
import type {
  Hello,
  HelloResponse,
  FoundingProposal,
} from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { onMachine } from "../../../cluster/sharding/machines.ts";
import { foundingMap } from "../../../cluster/sharding/map-change.ts";
import { decodeMap, encodeMap } from "../../../cluster/sharding/map-json.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { Config } from "../../base/config/config.ts";
import type { ClusterNodeOptions, NodeHome } from "../replicas/node-options.ts";

interface FoundingOptions extends Pick<ClusterNodeOptions, "targetHasKeys"> {
  readonly config: Pick<Config, "shards" | "replicationFactor" | "awaitRestore">;
  readonly home: Pick<NodeHome, "identity" | "remember">;
  readonly founders: readonly NodeId[];
  readonly hello: () => Hello;
}

const tokensPerShard = 64;

/**
 * Agreement of the founding nodes on the first cluster map. One node proposes a map that contains
 * the data directory (instance) of every node. The others accept the map durably. The cluster
 * exists once all of them have accepted it.
 *
 * If a directory is wiped meanwhile, the map no longer fits and a new proposal with a larger number
 * is needed. A node accepts only proposals with rising numbers. It founds only the cluster that it
 * accepted last, and accepts nothing afterwards. So a directory never belongs to two clusters, and
 * once one node has founded its cluster, any later proposal that contains this node fails.
 */
export class Founding {
  readonly #options: FoundingOptions;
  #isOpen = false;
  #targetHasKeys: Promise<boolean> | undefined;
  /** Runs the steps that read and change the accepted proposal, one at a time. */
  #steps: Promise<unknown> = Promise.resolve();

  constructor(options: FoundingOptions) {
    this.#options = options;
  }

  /** Allows this node to accept proposals. Its directory must belong to no cluster. */
  open(): void {
    this.#isOpen = true;
  }

  /** The last proposal that this node accepted. */
  get accepted(): FoundingProposal | null {
    return this.#options.home.identity.accepted;
  }

  /**
   * Accepts a proposal durably, or resolves to the reason against it. Ignores the proposal and
   * resolves to null if its number is not larger than that of the accepted proposal, or if this
   * node accepts no proposals.
   */
  consider(proposal: FoundingProposal): Promise<string | null> {
    return this.#serially(async () => {
      if (!this.#isOpen || proposal.attempt <= this.#attempt) {
        return null;
      }
      const objection = this.#objectionTo(proposal) ?? (await this.#objectionToOpening(proposal));
      if (objection === null) {
        await this.#options.home.remember({ accepted: proposal });
      }
      return objection;
    });
  }

  /**
   * Founds the cluster if all nodes have accepted the same proposal, and resolves to its map.
   * Otherwise resolves to null, after making a new proposal if the current proposal no longer fits.
   * The next round of questions sends the new proposal. `others` are the answers of all other
   * founders.
   */
  async propose(others: readonly HelloResponse[]): Promise<ClusterMap | null> {
    const isClosed = await this.#mustAwaitRestore();
    const hellos = [this.#options.hello(), ...others.map((other) => other.hello)];
    const present = this.accepted;
    const fits = present !== null && this.#fits(mapOf(present), hellos, isClosed);
    const differing = others.filter(({ accepted }) => !isSame(accepted, present));
    if (fits && differing.length === 0) {
      return this.found(present);
    }
    // A node that has accepted a different proposal accepts only proposals with a larger number.
    const attempts = differing.map(({ accepted }) => accepted?.attempt ?? 0);
    const largest = Math.max(0, ...attempts);
    if (!fits || largest >= present.attempt) {
      const attempt = 1 + Math.max(largest, this.#attempt);
      await this.consider({ attempt, map: encodeMap(this.#firstMap(attempt, hellos, isClosed)) });
    }
    return null;
  }

  /**
   * Founds the cluster of an accepted proposal and resolves to its map. Resolves to null when this
   * node has accepted a newer proposal meanwhile.
   */
  found(proposal: FoundingProposal): Promise<ClusterMap | null> {
    return this.#serially(() => {
      const isLatest = isSame(this.accepted, proposal);
      this.#isOpen &&= !isLatest;
      return Promise.resolve(isLatest ? mapOf(proposal) : null);
    });
  }

  /**
   * Joins the cluster of an earlier proposal that another founder has already founded. The later
   * proposal that this node had accepted can no longer succeed, because that founder accepts
   * nothing more.
   */
  fallBack(proposal: FoundingProposal): Promise<ClusterMap | null> {
    return this.#serially(async () => {
      await this.#options.home.remember({ accepted: proposal });
      this.#isOpen = false;
      return mapOf(proposal);
    });
  }

  get #attempt(): number {
    return this.accepted?.attempt ?? 0;
  }

  #serially<T>(step: () => Promise<T>): Promise<T> {
    const done = this.#steps.then(step);
    this.#steps = done.catch(() => {});
    return done;
  }

  #objectionTo(proposal: FoundingProposal): string | null {
    const { config, founders, hello } = this.#options;
    const own = hello();
    const map = mapOf(proposal);
    if (map === null) {
      return `${own.nodeId} cannot read the proposed cluster map: start the same release on all nodes`;
    }
    const theirs = map.nodes.map(({ id }) => id);
    if (theirs.join() !== [...founders].sort().join()) {
      return `--initial-cluster differs: ${own.nodeId} was given ${[...founders].sort().join(", ")}, another node ${theirs.join(", ")}`;
    }
    const isClosed = map.awaitsRestore === true;
    const settings = [
      ["--shards", config.shards, map.shards.length - 1],
      ["--replication-factor", config.replicationFactor, map.replicationFactor],
      ["--await-restore", config.awaitRestore ?? isClosed, isClosed],
    ] as const;
    const differing = settings.find(([, ours, proposed]) => ours !== proposed);
    if (differing !== undefined) {
      const [flag, ours, proposed] = differing;
      return `${flag} differs: ${own.nodeId} was given ${ours}, another node ${proposed}`;
    }
    return map.nodes.some(({ instanceId }) => instanceId === own.instanceId)
      ? null
      : `the proposal names an earlier data directory of ${own.nodeId}`;
  }

  async #objectionToOpening(proposal: FoundingProposal): Promise<string | null> {
    if (mapOf(proposal)?.awaitsRestore === true) {
      return null;
    }
    const { nodeId } = this.#options.hello();
    const objection = `the backup target of ${nodeId} has keys: give all nodes --await-restore, or --await-restore=false`;
    return this.#mustAwaitRestore().then((must) => (must ? objection : null), messageOf);
  }

  /** A cluster that has lost all disks must not tell its clients that their keys do not exist. */
  async #mustAwaitRestore(): Promise<boolean> {
    const { config, targetHasKeys } = this.#options;
    if (config.awaitRestore !== null || targetHasKeys === undefined) {
      return config.awaitRestore === true;
    }
    this.#targetHasKeys ??= targetHasKeys().catch((error: unknown) => {
      this.#targetHasKeys = undefined;
      // The trouble may pass, so a service manager should start the node again.
      throw new Error(
        `no cluster is founded while --backup-target may have keys that await their restore: ${messageOf(error)}. Repair the target, or give --await-restore=true or false`,
      );
    });
    return this.#targetHasKeys;
  }

  /** Returns whether the map has exactly the instances in `hellos`, and this node's settings. */
  #fits(map: ClusterMap | null, hellos: readonly Hello[], isClosed: boolean): boolean {
    const { config } = this.#options;
    return (
      map !== null &&
      map.shards.length - 1 === config.shards &&
      map.replicationFactor === config.replicationFactor &&
      (map.awaitsRestore === true) === isClosed &&
      map.nodes.length === hellos.length &&
      hellos.every(({ instanceId }) => map.nodes.some((node) => node.instanceId === instanceId))
    );
  }

  #firstMap(attempt: number, hellos: readonly Hello[], isClosed: boolean): ClusterMap {
    const { shards, replicationFactor } = this.#options.config;
    const instances = hellos.map(({ instanceId }) => instanceId).sort();
    const seed = JSON.stringify([attempt, shards, replicationFactor, instances]);
    const featureLevel = Math.min(...hellos.map((hello) => hello.featureLevel));
    const result = foundingMap({
      clusterId: createHash("sha256").update(seed).digest("hex").slice(0, 32),
      featureLevel,
      nodes: hellos.map((hello) => ({
        ...onMachine({ id: hello.nodeId }, hello.machine),
        instanceId: hello.instanceId,
        peerAddress: hello.peerAddress,
        httpAddress: hello.httpAddress,
        zone: hello.zone,
      })),
      shardCount: shards,
      replicationFactor,
      tokensPerShard,
    });
    if (result.type === "refused") {
      throw new Error(`the cluster cannot be founded: ${result.reason}`);
    }
    return isClosed ? { ...result.map, awaitsRestore: true } : result.map;
  }
}

/** Each new connection asks for the proposed map, and decoding a large one takes 50 ms. */
const decodedMaps = new WeakMap<Uint8Array, ReturnType<typeof decodeMap>>();

/** Returns the map of a proposal, or null when this release cannot read it. */
export function mapOf(proposal: FoundingProposal): ClusterMap | null {
  const decoded = decodedMaps.get(proposal.map) ?? decodeMap(proposal.map);
  decodedMaps.set(proposal.map, decoded);
  return decoded.type === "ok" ? decoded.map : null;
}

function isSame(one: FoundingProposal | null, other: FoundingProposal | null): boolean {
  return (
    one !== null &&
    other !== null &&
    one.attempt === other.attempt &&
    Buffer.compare(one.map, other.map) === 0
  );
}
