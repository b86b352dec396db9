import { bodyOf, Denial, refusesToken, successOf } from "./api.ts";
import { Kubernetes, ordinalOf, type Pod, setOf, type ReleaseState } from "./kubernetes.ts";
import { replaceBroken, undrain } from "./repair.ts";
import { failuresOf, pauses, type World } from "./world.ts";

type Verdict = { readonly stopsAs: string } | { readonly waitsFor: string };

interface Cluster {
  readonly nodes: readonly { readonly node_id: string; readonly role?: string }[];
  readonly shards: readonly {
    readonly shard: number;
    readonly voters: readonly string[];
    readonly leader: string | null;
  }[];
}

interface Job {
  readonly job_id: number;
  readonly state: string;
  readonly waiting?: string | null;
}

/** Pauses in which Kubernetes removes the pod from its service. Clients still send requests. */
const firstPauses = 3;
/** Rounds after which a failure of a shard, the node or Kubernetes counts as lasting. */
const lastingRounds = 10;
/** The end of the grace period, which the node needs to stop in order. */
const shutdownMs = 30_000;
/** These pods create the cluster, and could not join it again. */
const founderCount = 3;
/** Without Kubernetes, nodes take turns by the clock, and stop only early in their turn. */
const clockTurn = { lengthMs: 15_000, openMs: 4000 };
/** Least time between two reports of a wait, and the time after which one is repeated. */
const reports = { apartMs: 10_000, againMs: 600_000 };

/**
 * Delays the stop of a pod until no shard loses its majority by it, and first removes the node
 * of a pod that will not return. The node keeps working meanwhile.
 */
export class Guard {
  readonly #world: World;
  readonly #id: string;
  readonly #kubernetes: Kubernetes;
  #release: ReleaseState | null = null;
  /** The end of the grace period, as far as it is known. */
  #endMs: number;
  #roundsWithoutKubernetes = 0;
  #brokenRounds = 0;
  #leaderlessRounds = new Map<number, number>();
  #hasTurn = false;
  #drain: number | null = null;

  constructor(world: World) {
    this.#world = world;
    this.#id = world.identity.pod;
    this.#endMs = world.now() + world.graceMs;
    this.#kubernetes = new Kubernetes(world.kubernetes, world.identity);
  }

  /** Resolves when the node may stop. */
  async beforeStop(): Promise<void> {
    const world = this.#world;
    await pauses(world, firstPauses);
    let last = { line: "", atMs: -Infinity };
    for (;;) {
      const verdict = await this.#round().catch((error: unknown): Verdict => ({
        waitsFor: `an answer (${String(error)})`,
      }));
      if ("stopsAs" in verdict) {
        await this.#announceStop();
        // An event would take time, in which the verdict could become wrong.
        world.log(`Stopping, because ${verdict.stopsAs}`);
        return;
      }
      const line = `Waiting for ${verdict.waitsFor}`;
      if (world.now() - last.atMs >= (line === last.line ? reports.againMs : reports.apartMs)) {
        last = { line, atMs: world.now() };
        world.log(line);
        if (this.#own !== null) {
          await this.#kubernetes.report(this.#own, line, world.now());
        }
      }
      await world.pause();
    }
  }

  /** Lets other pods wait for a voter that stops out of turn. */
  async #announceStop(): Promise<void> {
    if (this.#own !== null && !this.#hasTurn && !this.#isReader) {
      await this.#kubernetes.takeTurn(this.#own).catch(() => {});
    }
  }

  async #round(): Promise<Verdict> {
    const release = await this.#kubernetes.readRelease().catch(String);
    const lacksKubernetes = typeof release === "string";
    this.#roundsWithoutKubernetes = lacksKubernetes ? this.#roundsWithoutKubernetes + 1 : 0;
    this.#release = lacksKubernetes ? this.#release : release;
    this.#endMs = this.#own?.endMs ?? this.#endMs;
    if (this.#isDue(this.#endMs)) {
      return { stopsAs: "the grace period ends. Shards may lack a majority until the pod returns" };
    }
    if (lacksKubernetes) {
      return this.#withoutKubernetes(release);
    }
    const { own } = release;
    if (release.isEnding) {
      return { stopsAs: "all pods are meant to stop" };
    }
    if (own === null || own.endMs === null) {
      return { stopsAs: "the kubelet ends the container, for example after a failed probe" };
    }
    if (release.isSurplus) {
      return this.#leave();
    }
    this.#drain = null;
    const verdict = await this.#ifNotNeeded();
    if (verdict !== null) {
      return verdict;
    }
    // After a failure, the record of the drain remains for the next pod.
    await undrain(this.#world, this.#kubernetes, release).catch(() => {});
    return this.#inTurn(release, own);
  }

  /** Returns the verdict for a reader or a broken node, and null for a voter that works. */
  async #ifNotNeeded(): Promise<Verdict | null> {
    if (this.#isReader) {
      return { stopsAs: "a reader has no vote" };
    }
    // A node that still catches up may already be needed by some of its shards.
    const failure = (await failuresOf(this.#world)).find((name) => name !== "start");
    const isBroken = failure !== undefined && failure !== "directory";
    this.#brokenRounds = isBroken ? this.#brokenRounds + 1 : 0;
    if (this.#brokenRounds >= lastingRounds) {
      return { stopsAs: `the node does not serve (check "${failure}")` };
    }
    return failure === undefined ? null : { waitsFor: `the node, whose check "${failure}" fails` };
  }

  /**
   * Stops if the shards can do without this node, those that have got their turn before or
   * cannot wait, and those that are not ready. The turn is taken only if no other pod took one
   * meanwhile.
   */
  async #inTurn(release: ReleaseState, own: Pod): Promise<Verdict> {
    const down = [...release.others]
      .filter(
        ([, pod]) => pod === null || (pod.endMs === null ? !pod.isReady : this.#isDue(pod.endMs)),
      )
      .map(([name]) => name);
    const absent = [...new Set([...down, ...release.stopping])];
    const objection = await this.#objection(absent).catch((error: unknown) => {
      if (!(error instanceof Denial)) {
        throw error;
      }
      // The node of an older image may accept no token. Then all other pods must be ready.
      const areReady = [...release.others.values()].every((pod) => pod?.isReady);
      return areReady && absent.length === 0 ? null : "the node accepts no token to tell more";
    });
    if (objection === null) {
      this.#hasTurn = await this.#kubernetes.takeTurn(own, release.version);
      return this.#hasTurn
        ? { stopsAs: "every shard keeps its majority" }
        : { waitsFor: "another pod that stops" };
    }
    // An updated pod that is not ready may have values with which no node works.
    if (down.every((name) => release.others.get(name)?.isOutdated)) {
      await replaceBroken(this.#world, this.#kubernetes, release);
    }
    return { waitsFor: `${absent.join(", ") || "the other nodes"}: ${objection}` };
  }

  /** Returns why this node must not stop while `absent` are away, or null. */
  async #objection(absent: readonly string[]): Promise<string | null> {
    const { node } = this.#world;
    const { nodes, shards } = successOf<Cluster>(await node("GET", "/v1/cluster"));
    const members = absent.filter((id) => nodes.some((each) => each.node_id === id));
    const query = [this.#id, ...members].map((id) => `id=${id}`).join("&");
    const { objections } = successOf<{ objections: { shard: number; detail: string }[] }>(
      await node("GET", `/v1/nodes/can-stop?${query}`),
    );
    const before = this.#leaderlessRounds;
    this.#leaderlessRounds = new Map(
      shards.map(({ shard, leader }) => [
        shard,
        leader === null ? (before.get(shard) ?? 0) + 1 : 0,
      ]),
    );
    const isLost = (shard: number): boolean => (before.get(shard) ?? 0) >= lastingRounds;
    // No wait helps a shard with one or two replicas, or one that has lost its majority.
    const beyondHelp = shards
      .filter(({ shard, voters, leader }) => voters.length < 3 || (!leader && isLost(shard)))
      .map(({ shard }) => shard);
    const first = objections.find(({ shard }) => !beyondHelp.includes(shard));
    return first === undefined ? null : `shard ${first.shard}: ${first.detail}`;
  }

  /** Drains and removes the node. A broken node waits, too: no new pod gets its data. */
  async #leave(): Promise<Verdict> {
    if (!this.#isReader && ordinalOf(this.#id) < founderCount) {
      return { waitsFor: `a StatefulSet of at least ${founderCount} replicas: scale it up again` };
    }
    this.#brokenRounds = (await failuresOf(this.#world)).includes("map")
      ? this.#brokenRounds + 1
      : 0;
    if (this.#brokenRounds >= lastingRounds) {
      return { stopsAs: "the node has not joined the cluster" };
    }
    try {
      const obstacle = this.#isReader ? null : await this.#drainStep();
      if (obstacle !== null) {
        return { waitsFor: obstacle };
      }
      bodyOf(await this.#world.node("DELETE", `/v1/nodes/${this.#id}`));
      return { stopsAs: "the node has left the cluster" };
    } catch (error) {
      if (error instanceof Denial) {
        return { waitsFor: `an administrator to run \`flotilla remove ${this.#id}\`` };
      }
      throw error;
    }
  }

  /** Begins or follows the drain. Returns what it waits for, or null when it is done. */
  async #drainStep(): Promise<string | null> {
    const { node } = this.#world;
    const path = `/v1/nodes/${this.#id}/drain`;
    const job =
      this.#drain === null ? null : bodyOf<Job>(await node("GET", `/v1/jobs/${this.#drain}`));
    if (job?.state === "done") {
      return null;
    }
    if (job?.state === "running") {
      return `its replicas to move (job ${job.job_id}${job.waiting ? `: ${job.waiting}` : ""})`;
    }
    const { waiting } = successOf<Job>(await node("POST", `${path}?dry_run=1`));
    if (typeof waiting === "string") {
      return `a place for its replicas: ${waiting}`;
    }
    // The request may take effect although it fails.
    await this.#kubernetes.recordDrain();
    this.#drain = successOf<Job>(await node("POST", path)).job_id;
    return `its replicas to move (job ${this.#drain})`;
  }

  /** Decides while Kubernetes does not answer, or no longer knows the account of this pod. */
  async #withoutKubernetes(failure: string): Promise<Verdict> {
    const world = this.#world;
    if (await world.isNameGone()) {
      return { stopsAs: "its service or its pod no longer exists" };
    }
    // A surplus pod may be wanted again by now, so its node neither leaves nor stops.
    if (this.#roundsWithoutKubernetes < lastingRounds || this.#release?.isSurplus === true) {
      return { waitsFor: `an answer of Kubernetes (${failure})` };
    }
    return (await this.#ifNotNeeded()) ?? this.#byClock();
  }

  async #byClock(): Promise<Verdict> {
    const answer = await this.#world.node("GET", "/v1/cluster");
    if (refusesToken(answer)) {
      return { stopsAs: "neither Kubernetes nor the node accepts a token" };
    }
    const voters = successOf<Cluster>(answer).nodes.filter(({ role }) => role !== "reader");
    const ids = voters.map((each) => each.node_id).sort();
    const objection = await this.#objection([]);
    const nowMs = this.#world.now();
    const isOwnTurn =
      ids[Math.floor(nowMs / clockTurn.lengthMs) % ids.length] === this.#id &&
      nowMs % clockTurn.lengthMs < clockTurn.openMs;
    return objection === null && isOwnTurn
      ? { stopsAs: "every shard keeps its majority" }
      : { waitsFor: objection === null ? "its turn" : `the other nodes: ${objection}` };
  }

  /** Returns whether a pod must stop now, because its grace period ends at `endMs`. */
  #isDue(endMs: number): boolean {
    return this.#world.now() >= endMs - shutdownMs;
  }

  /** This pod, or null if Kubernetes has not shown it in this round. */
  get #own(): Pod | null {
    return this.#roundsWithoutKubernetes === 0 ? (this.#release?.own ?? null) : null;
  }

  get #isReader(): boolean {
    return setOf(this.#id) !== this.#world.identity.voters;
  }
}
