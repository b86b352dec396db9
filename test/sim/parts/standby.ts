import type { ApiRequest } from "../../../client/connection/caller.ts";
import { NotDoneError } from "../../../client/base/errors.ts";
import { placeOf } from "../../../server/base/api/restores.ts";
import { BackupError } from "../../../storage/backup/targets/backup-error.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { isRestoring, isWhole } from "../../../storage/commands/restore-commands.ts";
import type { Prng } from "../../support/prng.ts";
import { damages, Origin } from "../archive/origin.ts";
import { answer, oddities, StandbyCommand } from "../archive/standby-command.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import type { Kept } from "../node/memory-archive.ts";
import { text } from "../node/simulated-door.ts";
import { check, Violation } from "../violation.ts";
import { Loops } from "./loops.ts";

/** What a standby finds in the target of a cluster that has run before. */
export interface Legacy {
  readonly chain: readonly Kept[];
  /** The number of the segment at whose end the standby begins, and the state there. */
  readonly first: number;
  readonly start: readonly BackupRecord[];
  /** The state at the end of the chain. */
  readonly end: readonly BackupRecord[];
}

/** Codes after which the client does not repeat a request. */
const refusals = /^(cluster_refuses|disk_full|bad_request|no_such_namespace)$/;

/**
 * Plays the segments of another run into a target, with gaps, damage and new keys. The commands'
 * own code follows that target and promotes the standby, while its requests come late or twice,
 * and while it is killed. At last, the cluster must have the state that `promote` has named.
 */
export class Standby implements Part {
  readonly #stage: Stage;
  readonly #random: Prng;
  readonly #loops: Loops;
  readonly #origin: Origin;
  readonly #segments: (readonly BackupRecord[])[];
  /** The probabilities of this seed, for each segment and for each request. */
  readonly #rates: Record<"gap" | "damage" | "base" | "late" | "kill" | "outage", number>;
  readonly #commands = new Set<StandbyCommand>();
  #runs = 0;
  #isCalm = false;
  #isSourceDead = false;
  #wasStandby = false;
  /** The state that a request to open the cluster has met, and the one that `promote` has named. */
  #opening: number | null = null;
  #promoted: number | null = null;
  /** The oldest state that has been the newest restorable one since the last promotion began. */
  #due = 0;
  #obstacle = "it has not begun";

  constructor(stage: Stage, { chain, first, start }: Legacy) {
    const random = stage.random.fork();
    [this.#stage, this.#random, this.#loops] = [stage, random, new Loops(stage, random)];
    // Simulated clusters of the same shape have the same id, and no standby follows itself.
    const foreign = (record: BackupRecord): BackupRecord =>
      record.type === "begin" ? { ...record, clusterId: "5".repeat(32) } : record;
    // The clients of this cluster have no tokens.
    const open = (records: readonly BackupRecord[]) =>
      records.map((it): BackupRecord =>
        it.type === "user"
          ? { ...it, user: { ...it.user, tokens: [] } }
          : it.type === "access"
            ? { ...it, isOn: false }
            : foreign(it),
      );
    // A fold has the highest revision of its history, and a base that of its own state.
    const begin = foreign(chain[first - 1]?.records[0] as BackupRecord);
    this.#origin = new Origin(open(start).toSpliced(0, 1, begin));
    this.#segments = chain.slice(first).map(({ records }) => open(records));
    this.#rates = {
      ...{ gap: random.pick([0, 0, 0.1, 0.3]), damage: random.pick([0, 0, 0.1, 0.3]) },
      ...{ base: random.pick([0.1, 0.5]), late: random.pick([0, 0.1, 0.3, 0.3]) },
      ...{ kill: random.pick([0, 0.01, 0.04]), outage: random.pick([0, 0, 0.01]) },
    };
  }

  async prepare(): Promise<void> {
    await this.#origin.backUp();
    await this.#origin.change(this.#segments.shift() ?? []);
    await this.#origin.store();
  }

  disturb(): void {
    const [loops, random] = [this.#loops, this.#random];
    loops.once(0, () => this.#play());
    loops.repeat(25, () => this.#opening === null && this.#follow());
    loops.repeat(300, () => (this.#isSourceDead || random.chance(0.1)) && this.#promote());
  }

  look(): void {
    for (const { restorer } of this.#opening === null ? this.#stage.nodes : []) {
      const { mark } = restorer;
      check(
        mark === null || isRestoring(mark),
        "a standby stays closed",
        () => `it is ${mark?.phase}`,
      );
    }
  }

  heal(): void {
    this.#stage.time.after(1500, () => (this.#isCalm = true));
  }

  busy(): string | null {
    return this.#promoted === null ? `the standby: ${this.#obstacle}` : null;
  }

  stop(): Promise<void> {
    this.#commands.forEach((command) => command.kill());
    return this.#loops.stop();
  }

  checkLastBackup(records: readonly BackupRecord[]): void {
    const odd = oddities(this.#origin.states[this.#promoted ?? -1] ?? [], records);
    check(odd.length === 0, "a standby equals its source", () => odd.join("\n").slice(0, 2000));
    this.#stage.count("checked", "standbys");
  }

  /** Stores the segments one by one. The last base is intact, so a promotion can succeed. */
  async #play(): Promise<void> {
    const [origin, random, { time, count }] = [this.#origin, this.#random, this.#stage];
    const pauseMs = 2000 / Math.max(5, this.#segments.length);
    for (const segment of this.#segments) {
      await time.pause(2 * random.next() * pauseMs);
      await origin.change(segment);
      const isGap = random.chance(this.#rates.gap);
      if (isGap) {
        const isNewKey = random.chance(0.3);
        origin.gap(
          isNewKey ? { secret: Buffer.alloc(32, origin.last), source: "new" } : origin.key,
        );
        count("standby", isNewKey ? "new keys" : "gaps");
      }
      // A base shows changes before their segment has them.
      if (isGap || random.chance(this.#rates.base)) {
        await origin.backUp();
        await time.pause(2 * random.next() * pauseMs);
      }
      await (isGap || origin.store());
      if (random.chance(this.#rates.damage) && this.#wasStandby) {
        origin.damage(Math.max(1, origin.last - random.pick([0, 0, 1, 3])), random.pick(damages));
        this.#due = Math.min(this.#due, origin.restorable);
        count("standby", "damaged segments");
      }
    }
    this.#isSourceDead = true;
  }

  async #follow(): Promise<void> {
    await this.#run((command) => command.follow());
  }

  async #promote(): Promise<void> {
    const [origin, random] = [this.#origin, this.#random];
    if (this.#promoted !== null || !this.#wasStandby) {
      return;
    }
    const options = { withoutTarget: random.chance(0.15), allowsOlder: random.chance(0.1) };
    const mayBeOlder = options.withoutTarget || options.allowsOlder || this.#opening !== null;
    this.#due = origin.restorable;
    const standby = await this.#run((command) => command.promote(options));
    const state = standby && Origin.stateAt(standby.point_at);
    if (state !== null && !mayBeOlder) {
      check(state >= this.#due, "a promotion loses nothing", () => `${state}, not ${this.#due}`);
    }
    // The answer to the last request may be lost.
    const isOpen = this.#stage.nodes.some(({ restorer }) => restorer.mark?.phase === "done");
    this.#promoted = state ?? (isOpen ? this.#opening : null);
    this.#stage.count("standby", state === null ? "failed promotions" : "promotions");
  }

  /** Runs a command until it ends or is killed. Resolves to null unless it succeeds. */
  async #run<T>(run: (command: StandbyCommand) => Promise<T>): Promise<T | null> {
    const [{ time, note, count }, { target, key }] = [this.#stage, this.#origin];
    const flaky = target.behind(async (_kind, effect) => {
      if (this.#happens("outage")) {
        throw new BackupError("target", "the target is down");
      }
      return effect();
    });
    const send = (request: ApiRequest) => this.#send(request, command);
    const world = { time, send, target: flaky, keys: key ? [key] : [] };
    const command: StandbyCommand = new StandbyCommand(world, String(++this.#runs));
    this.#commands.add(command);
    const result = await Promise.race([run(command), command.killed]).catch((error: Error) => {
      if (
        error instanceof Violation ||
        /\bTypeError|Cannot read|is not a function/.test(error.message)
      ) {
        throw error;
      }
      note(`standby: ${(this.#obstacle = error.message)}`);
      return null;
    });
    command.kill();
    this.#commands.delete(command);
    count("standby", "differences", command.notes.filter((it) => it.includes("untouched")).length);
    return result;
  }

  /** Repeats a request as the client does. A copy of it may arrive much later. */
  async #send(request: ApiRequest, command: StandbyCommand): Promise<unknown> {
    const [stage, random] = [this.#stage, this.#random];
    const deliver = () =>
      stage.operate("restore", async (node, call) => {
        await (request.path.includes("/finish") && node.access.catchUp());
        stage.guard(() =>
          this.#judge(request, placeOf(node.restorer.mark), node.restorer.mark?.run),
        );
        return answer(node, request, call.context());
      });
    // A late deletion would do the most harm.
    const weight = /\/records|step=load/.test(request.path) ? 3 : 1;
    if (request.method === "POST" && this.#happens("late", weight)) {
      stage.count("standby", "late requests");
      this.#loops.once(random.next() * random.pick([5, 100, 300, 1000]), deliver);
    }
    for (let attempts = 1; ; attempts++) {
      await stage.time.pause(random.next() * 3 * attempts ** 2);
      const ending = await deliver();
      if (this.#happens("kill")) {
        stage.count("standby", "killed commands");
        command.kill();
      }
      if (ending.type === "done") {
        return ending.value;
      } else if (refusals.test(ending.reason) || attempts === 15) {
        throw new NotDoneError({ code: ending.reason as never, message: ending.detail ?? "" });
      }
    }
  }

  /** Judges a request by the standby that it meets. */
  #judge({ path }: ApiRequest, place: ReturnType<typeof placeOf>, run: string | undefined): void {
    const { pathname, searchParams: query } = new URL(path, "http://node");
    this.#wasStandby ||= place !== null;
    if (place === null || !isWhole(place)) {
      return;
    }
    const state = place.pointMs / 1000;
    const isOfFollower = query.get("previous_run") === run && run.startsWith("follow-");
    if (isOfFollower && query.get("applied") === "0" && place.chain.startsWith("changes-")) {
      const hasGap = [...this.#origin.breaks].some((it) => it > state);
      check(hasGap, "no false gap", () => `all segments after the state ${state} are intact`);
    }
    if (pathname.endsWith("/finish") && query.get("run") === run && state !== this.#opening) {
      this.#assume(state);
    }
  }

  /** Tells the model about the keys of a state, which arrive without events. */
  #assume(state: number): void {
    const { chronicle, logs, informed, time } = this.#stage;
    this.#stage.look();
    const keysOf = (number: number) =>
      (this.#origin.states[number] ?? []).filter((it) => it.type === "key");
    const gone = keysOf(this.#opening ?? -1).map(({ key }) => [key, null] as const);
    for (const [key, record] of [...gone, ...keysOf(state).map((it) => [it.key, it] as const)]) {
      const shard = informed?.router.shardOf(key);
      const place = shard === undefined ? null : (logs.lastOf(shard) ?? null);
      chronicle.assume(text(key), record, place, time.now);
    }
    this.#opening = state;
  }

  #happens(fault: "late" | "kill" | "outage", weight = 1): boolean {
    return !this.#isCalm && this.#random.chance(weight * this.#rates[fault]);
  }
}
