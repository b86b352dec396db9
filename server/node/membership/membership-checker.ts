import type { Hello, HelloResponse } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { NodeId } from "../../../cluster/types.ts";
import { StoreFailure } from "../../../storage/disk/failure.ts";
import type { Split } from "../../control/recovery/split.ts";
import { pause, type Timers } from "../../base/runtime/timers.ts";
import type { AddressBook } from "../replicas/address-book.ts";
import type { JoinerOptions } from "./joiner.ts";
import type { OldCopyResolver } from "./old-copy-resolver.ts";
import type { OldCopy } from "./old-copy.ts";
import { MembershipRefusal } from "./refusal.ts";
import { copyText, furtherIds, isCopyOf, reasonToStop } from "./reasons-to-stop.ts";

interface MembershipCheckerOptions extends Pick<
  JoinerOptions,
  "others" | "joins" | "ask" | "log" | "clock" | "isStopped"
> {
  readonly hello: (to?: NodeId) => Hello;
  readonly map: () => ClusterMap | null;
  readonly addresses: AddressBook;
  readonly split: Split;
  readonly oldCopy: OldCopy;
  readonly resolver: OldCopyResolver;
  readonly isConnected: (id: NodeId) => boolean;
  readonly metaLeader: () => NodeId | null;
  readonly timers: Timers;
  /** Called when the node must stop. */
  readonly onRefusal: (refusal: Error) => void;
}

/** Maximum time for which a starting node waits for the answers of its peers. */
const startMs = 500;
const intervalMs = 2000;
/** Interval between two checks while this node waits as an old copy. */
const oldCopyIntervalMs = 400;
/** Interval between two checks while a starting node waits for another process to end. */
const waitMs = 100;
/**
 * Time after which a node stops because another process runs with a copy of its data directory. It
 * must exceed the time that a process needs to end.
 */
const giveUpMs = 20_000;

/**
 * Checks whether this node still belongs to its cluster. Peers refuse connections of a node that
 * was replaced or that belongs to another cluster, and such a node would otherwise continue alone.
 * So this class asks all peers without a connection for their view of the cluster. Their answers
 * also contain the current addresses of all nodes, and show whether another process runs with a
 * copy of this node's data directory.
 */
export class MembershipChecker {
  readonly #options: MembershipCheckerOptions;
  #lastMs: number;
  #isBusy = false;
  #rotation = 0;
  /** The address at which each node has last answered. */
  readonly #answered = new Map<NodeId, string>();
  /** Since when peers have been connected to a clone of this node, or null if there is none. */
  #copySinceMs: number | null = null;

  constructor(options: MembershipCheckerOptions) {
    this.#options = options;
    this.#lastMs = options.clock();
  }

  /**
   * Checks the peers before the node joins its cluster. Waits while another process runs with a
   * copy of the data directory. Rejects with a `MembershipRefusal` if the node must stop.
   */
  async checkAtStart(): Promise<void> {
    const { timers, isStopped, log, hello } = this.#options;
    await this.#checkBriefly();
    if (this.#copySinceMs !== null) {
      log.warn({}, `waiting until no other process runs as ${hello().nodeId}`);
    }
    while (this.#copySinceMs !== null && !isStopped()) {
      await pause(timers, waitMs);
      await this.#checkBriefly();
    }
  }

  async #checkBriefly(): Promise<void> {
    const tooLate = Promise.withResolvers<void>();
    const timer = this.#options.timers.after(startMs, tooLate.resolve);
    const asking = this.#askPeers();
    // Avoid an unhandled rejection if this fails after the timeout. `check` will repeat it.
    asking.catch(() => {});
    await Promise.race([asking, tooLate.promise]).finally(() => timer.cancel());
    this.#refuseCopy();
  }

  #refuseCopy(): void {
    const { clock, hello } = this.#options;
    if (this.#copySinceMs !== null && clock() - this.#copySinceMs > giveUpMs) {
      throw new MembershipRefusal(copyText(hello()), "wrong_directory");
    }
  }

  /** Checks again if the last check is older than `intervalMs`. Call this periodically. */
  check(): void {
    const { clock, onRefusal, oldCopy } = this.#options;
    const pauseMs = oldCopy.isWaiting ? oldCopyIntervalMs : intervalMs;
    if (this.#isBusy || clock() - this.#lastMs < pauseMs) {
      return;
    }
    this.#isBusy = true;
    this.#askPeers()
      .catch((error: unknown) => {
        if (error instanceof MembershipRefusal || error instanceof StoreFailure) {
          onRefusal(error);
        }
      })
      .finally(() => {
        this.#isBusy = false;
        this.#lastMs = clock();
      });
  }

  /** Returns the address at which a node has last answered a check. */
  addressOf(id: NodeId): string | undefined {
    return this.#answered.get(id);
  }

  async #askPeers(): Promise<void> {
    const { hello, map, others, joins, addresses, split, isConnected, ask, clock } = this.#options;
    const { oldCopy, resolver } = this.#options;
    const own = hello();
    const peers = [
      ...others,
      ...oldCopy.peerAddresses,
      ...(map()?.nodes ?? []).map(({ id, peerAddress }) => [id, peerAddress] as const),
    ].filter(([id]) => id !== own.nodeId);
    const missing = peers.filter(([id]) => !isConnected(id));
    const further = furtherIds(own, map());
    const isAlone = peers.every(([id]) => further.includes(id) || !isConnected(id));
    const lacksMetaLeader = missing.length > 0 && !this.#reachesMetaLeader(own);
    const seeds = isAlone || lacksMetaLeader ? joins : [];
    const hints = lacksMetaLeader ? this.#askOne(peers.filter(([id]) => isConnected(id))) : [];
    const targets = new Set([...missing.map(([, address]) => address), ...seeds]);
    const request = { hello: own, proposal: null, replaces: null, joins: null };
    let hasFoundCopy = false;
    const responses = await Promise.all(
      [...targets].map(async (address) => {
        const [id] = missing.find((peer) => peer[1] === address) ?? [];
        const response = await ask(address, { ...request, hello: hello(id) }).catch(() => null);
        if (response?.hello.clusterId === own.clusterId) {
          this.#answered.set(response.hello.nodeId, address);
          oldCopy.recordHello(response.hello);
        }
        if (response !== null && isCopyOf(own, response) && !isConnected(response.hello.nodeId)) {
          hasFoundCopy = true;
          this.#copySinceMs ??= clock();
        }
        return response;
      }),
    );
    this.#copySinceMs = hasFoundCopy ? this.#copySinceMs : null;
    this.#refuseCopy();
    if (responses.some((response) => response !== null && split.bansThisNode(response))) {
      // Before accepting the ban, ask connected peers whether this side of the split is active.
      const rest = new Set(
        peers.map(([, address]) => address).filter((each) => !targets.has(each)),
      );
      const answers = [...rest].map((address) => ask(address, request).catch(() => null));
      responses.push(...(await Promise.all(answers)));
    }
    const foreign = responses
      .filter((response) => response !== null)
      .filter((response) => response.hello.instanceId !== own.instanceId);
    const late = foreign.filter(
      (response) => response.hello.clusterId === own.clusterId && oldCopy.isLate(response.hello),
    );
    const heard = split.ownSide(foreign.filter((response) => !late.includes(response)));
    const members = heard.filter((response) => response.hello.clusterId === own.clusterId);
    members.sort((a, b) => (b.record?.epoch ?? 0) - (a.record?.epoch ?? 0));
    addresses.learn(addressesIn([...members, ...(await hints)], map()));
    const founderCount = joins.length > 0 ? joins.length : others.size + 1;
    const view = { own: hello(), map: map(), founderCount, isAlone };
    const refusal = reasonToStop(view, heard);
    if (refusal !== null) {
      throw refusal;
    }
    await resolver.consider([...members, ...late], own);
  }

  /** Asks the next of the connected peers, which may know where the missing ones have moved. */
  async #askOne(peers: readonly (readonly [NodeId, string])[]): Promise<readonly HelloResponse[]> {
    const { hello, ask } = this.#options;
    const [id, address] = peers[this.#rotation++ % peers.length] ?? [];
    if (address === undefined) {
      return [];
    }
    const request = { hello: hello(id), proposal: null, replaces: null, joins: null };
    const response = await ask(address, request).catch(() => null);
    return response?.hello.clusterId === request.hello.clusterId ? [response] : [];
  }

  /** Without that leader, the map of this node cannot receive new addresses. */
  #reachesMetaLeader({ nodeId }: Hello): boolean {
    const leader = this.#options.metaLeader();
    return leader !== null && (leader === nodeId || this.#options.isConnected(leader));
  }
}

/**
 * Returns the address of each node in the first answer, which has the newest map. Prefers an
 * address that differs from `map`, because not every peer knows yet that a node has moved.
 */
function addressesIn(
  answers: readonly HelloResponse[],
  map: ClusterMap | null,
): ReadonlyMap<NodeId, string> {
  const stored = new Map(map?.nodes.map(({ id, peerAddress }) => [id, peerAddress]));
  return new Map(
    Array.from(answers[0]?.members ?? [], ([id, address]) => {
      const named = answers.flatMap(({ members }) => members.get(id) ?? []);
      return [id, named.find((each) => each !== stored.get(id)) ?? address];
    }),
  );
}
