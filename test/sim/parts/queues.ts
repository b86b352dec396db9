import { ServiceError } from "../../../server/base/api/errors.ts";
import type { TakenKey } from "../../../server/base/api/service.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import type { JobFailure, QueueService } from "../../../server/data/queues/queues.ts";
import { requeue } from "../../../server/data/queues/requeue.ts";
import type { ChangeEvent, IdempotencyKey } from "../../../storage/commands/commands.ts";
import { isDelayed, newJob } from "../../../storage/commands/job-state.ts";
import { make } from "../../support/shard-harness.ts";
import type { Prng } from "../../support/prng.ts";
import type { Generation } from "../engine/generation.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

const attempts = 2;
const backoffMs = 80;

/** One value that a client has written to the queue, and what became of it. */
interface Job {
  /** Whether every attempt fails. */
  readonly isBad: boolean;
  /** The earliest start, by the number of failed attempts. */
  readonly notBeforeMs: number[];
  isAcknowledged: boolean;
  /** Whether a worker has asked to fail it for good. */
  mayEndEarly?: boolean;
  /** Whether a worker has got this value, and has asked to finish it. */
  mayFinish: boolean;
  /** Its changes in the logs. */
  readonly counts: Record<Change, number>;
}

type Change = "queued" | "finished" | "replaced" | "exhausted" | "buried" | "requeued";
type Entrances = { readonly keyspace: Keyspace; readonly queues: QueueService };
type Run<T> = (node: Entrances, call: Call, idempotency: IdempotencyKey) => Promise<T>;

/**
 * Jobs with delays, retries and dead letters, jobs that are written again, and requests on prefixes
 * that are repeated. Each value is unique, so the logs show what has become of it.
 */
export class Queues implements Part {
  readonly isRenewed = true;
  readonly #stage: Stage;
  readonly #generation: Generation;
  readonly #random: Prng;
  readonly #loops: Loops;
  readonly #queue: string;
  readonly #failed: string;
  readonly #jobs = new Map<string, Job>();
  /** Keys that were written after the answer to a deletion of their prefix. */
  readonly #spared: string[] = [];
  /** The times in which the claims of suspects were certainly held, by key and token. */
  readonly #suspects = new Map<string, { readonly fromMs: number; untilMs: number }>();
  #names = 0;

  constructor(stage: Stage, random: Prng) {
    this.#stage = stage;
    this.#generation = stage.generation;
    this.#random = random;
    this.#loops = new Loops(stage, random);
    const { suffix } = stage.generation;
    this.#queue = random.pick([`mail${suffix}/`, `{mail${suffix}}/`]);
    this.#failed = `dead${suffix}/`;
  }

  work(): void {
    this.#loops.repeat(70, () => this.#add(null));
    this.#loops.repeat(120, () => this.#add(`${this.#queue}0`));
    this.#loops.repeat(40, () => this.#take(false));
    this.#loops.repeat(40, () => this.#take(false));
    this.#loops.repeat(150, () => this.#writeBack());
    this.#loops.repeat(300, () => this.#requeue());
    this.#loops.repeat(250, () => this.#delete());
  }

  async stop(): Promise<void> {
    await this.#loops.stop();
    await this.#stage.until("each job ends", async () => {
      const [left] = this.#generation.isOver ? [] : this.#waiting();
      await Promise.all(left === undefined ? [] : [1, 2, 3, 4].map(() => this.#take(true)));
      return left === undefined ? null : `${left} stays in the queue`;
    });
  }

  onChanges({ events }: { readonly events: readonly ChangeEvent[] }): void {
    for (const { key, record, previous } of this.#generation.hasLoss ? [] : events) {
      const [isQueued, isDead] = [this.#queue, this.#failed].map((it) => text(key).startsWith(it));
      const [now, before] = [record, previous].map((it) => it && this.#jobs.get(text(it.value)));
      if ((!isQueued && !isDead) || now === before) {
        continue;
      }
      if (now) {
        now.counts[isDead ? "buried" : "queued"] += 1;
        const failures = record?.job?.attempts ?? 0;
        const isRight =
          failures === (isDead ? attempts : 0) || (isDead && now.mayEndEarly === true);
        check(isRight, "attempts", () => `${text(key)}: ${failures}`);
      }
      if (before) {
        const end = previous?.job?.deadLetter ? "exhausted" : "finished";
        const change = now ? "replaced" : isDead ? "requeued" : end;
        before.counts[change] += 1;
        const isLost = change === "finished" ? !before.mayFinish : isDead && change === "replaced";
        check(!isLost, "no job is lost", () => `${text(key)} was ${change} unseen`);
      }
    }
  }

  check(): void {
    const { chronicle, count } = this.#stage;
    if (this.#generation.hasLoss) {
      return;
    }
    for (const [value, { counts, isAcknowledged }] of this.#jobs) {
      const added = counts.queued - counts.requeued;
      const isOnce = added === 1 || (added === 0 && !isAcknowledged);
      const what = (): string => `${value}: ${JSON.stringify(counts)}`;
      check(isOnce && counts.exhausted === counts.buried, "each job ends once", what);
      Object.entries(counts).forEach(([change, times]) => count("jobs", change, times));
    }
    const held = [...this.#suspects].filter(([, it]) => it.fromMs < it.untilMs);
    for (const [at, [name, { fromMs }]] of held.entries()) {
      const other = held.slice(0, at).find(([, it]) => fromMs < it.untilMs);
      check(other === undefined, "suspects run apart", () => `${name} and ${other?.[0]}`);
    }
    count("jobs", "suspect", held.length);
    for (const key of this.#spared) {
      const isThere = chronicle.statesOf(key)[0]?.content === "later";
      check(isThere, "applied once", () => `a repeated deletion has removed ${key}`);
    }
  }

  #waiting(): readonly string[] {
    const { chronicle } = this.#stage;
    return [...chronicle.changes.keys()].filter(
      (key) => key.startsWith(this.#queue) && chronicle.statesOf(key)[0]?.content !== null,
    );
  }

  /** Writes a job under this key, or under a name that each repetition proposes anew. */
  async #add(key: string | null): Promise<void> {
    const value = this.#name();
    const delayMs = this.#random.pick([0, 0, 0, 150, 600]);
    const job: Job = {
      ...{ isBad: this.#random.chance(0.25), isAcknowledged: false, mayFinish: false },
      notBeforeMs: [this.#after(this.#stage.time.now, delayMs)],
      counts: { queued: 0, finished: 0, replaced: 0, exhausted: 0, buried: 0, requeued: 0 },
    };
    this.#jobs.set(value, job);
    // In the other seeds, a disaster sets the clocks of some machines.
    const isTimed = this.#stage.scenario.seed % 4 === 0 && this.#random.chance(0.5);
    const atMs = Math.ceil(this.#stage.time.now + delayMs);
    const answer = await this.#repeat(async ({ keyspace, queues }, call, once) => {
      const at = isTimed && keyspace.hasJobStarts && { atMs };
      const delay = delayMs > 0 && { job: { ...newJob, delayMs, ...at } };
      const prefix = bytes(this.#queue);
      const proposed = bytes(this.#name());
      const name = key ?? text(await queues.keyOfNewJob(prefix, proposed, call, once));
      const served = await keyspace.execute({ ...make.put(name, value), ...delay }, call, once);
      return [name, served.value.result.revision];
    });
    job.isAcknowledged = answer !== null;
  }

  /** Takes one or several jobs, and works on them. */
  async #take(isEnding: boolean): Promise<void> {
    const random = this.#random;
    const request = {
      ...{ prefix: bytes(this.#queue), owner: this.#name(), waitMs: random.pick([0, 0, 60]) },
      ttlMs: isEnding ? 1000 : random.pick([150, 600]),
      policy: { backoffMs, limit: { attempts, failed: bytes(this.#failed) } },
    };
    const askedMs = this.#stage.time.now;
    if (random.chance(0.3)) {
      const count = random.pick([2, 5]);
      const ending = await this.#send(async ({ queues }, call) =>
        (await queues.takeSeveral({ ...request, count }, call)).map((it) => this.#started(it)),
      );
      const all = ending.type === "done" ? ending.value : [];
      all.forEach((each) => this.#noteSuspect(each, askedMs));
      const keys = all.map((it) => it && text(it.key));
      const isOrdered = String(keys) === String([...new Set(keys)].sort());
      check(isOrdered && keys.length <= count, "order of a queue", () => `${keys} of ${count}`);
      this.#stage.count("jobs", "taken together", keys.length > 1 ? keys.length : 0);
      await Promise.all(all.map((each) => this.#run(each, isEnding)));
      return;
    }
    const taken = await this.#repeat(
      async ({ queues }, call, once) => this.#started(await queues.take(request, call, once)),
      ({ key, token }) => [text(key), token],
    );
    this.#noteSuspect(taken, askedMs);
    await this.#run(taken, isEnding);
  }

  /** Works on one job. In the end, workers no longer die, and only bad jobs fail. */
  async #run(taken: TakenKey | null, isEnding: boolean): Promise<void> {
    const { time } = this.#stage;
    const random = this.#random;
    const job = taken && this.#jobs.get(text(taken.record.value));
    if (!job || (!isEnding && random.chance(0.15))) {
      return;
    }
    await time.pause(isEnding ? 0 : random.next() * random.pick([10, 10, 200]));
    const { key, token } = taken;
    const claim = this.#suspects.get(`${text(key)} ${token}`);
    if (claim !== undefined) {
      claim.untilMs = Math.min(claim.untilMs, time.now);
    }
    if (job.isBad || (!isEnding && random.chance(0.2))) {
      const sentMs = time.now;
      const plan = random.pick<Partial<JobFailure>>([
        {},
        {},
        { isFinal: true },
        { start: { delayMs: 300 } },
      ]);
      job.mayEndEarly ||= plan.isFinal === true;
      const state = await this.#repeat(
        async ({ queues, keyspace }, call, once) => {
          const more = keyspace.hasJobStarts && plan;
          return (
            await queues.fail({ type: "fail", key, token, error: "bad", ...more }, call, once)
          ).job;
        },
        (it) => it.attempts,
      );
      if (state?.attempts === 1 && state.delayMs > 0) {
        job.notBeforeMs[1] = this.#after(
          sentMs,
          Math.min(state.delayMs, plan.start?.delayMs ?? backoffMs),
        );
      }
      return;
    }
    job.mayFinish = true;
    const deletion = make.delete(text(key));
    const fence = { lock: key, token };
    const success = [deletion, make.put(`result${this.#generation.suffix}`, "done")];
    const together = { type: "transaction", compares: [], success, failure: [], fence } as const;
    const command = random.chance(0.3) ? together : { ...deletion, fence };
    await this.#repeat(
      async ({ keyspace }, call, once) =>
        (await keyspace.execute(command, call, once)).value.result.type,
    );
  }

  /** Reads a delayed job and writes it back, which must not start it. */
  async #writeBack(): Promise<void> {
    const name = this.#waiting().at(-1) ?? this.#queue;
    await this.#send(async ({ keyspace }, call) => {
      const query = { type: "get", key: bytes(name) } as const;
      const { record } = (await keyspace.query(query, { type: "linearizable" }, call)).value;
      if (record !== null && isDelayed(record)) {
        const condition = { type: "revision_in", revisions: [record.modRevision] } as const;
        await keyspace.execute(
          make.put(name, text(record.value), { condition, keepsDelay: true }),
          call,
        );
        this.#stage.count("jobs", "written back", 1);
      }
    });
  }

  /** Notes that the claim of a suspect has been asked for at `sentMs`, and is held now. */
  #noteSuspect(taken: TakenKey | null, sentMs: number): void {
    if (taken?.record.job?.isSuspect) {
      const fromMs = this.#stage.time.now;
      const untilMs = this.#after(sentMs, taken.ttlMs);
      this.#suspects.set(`${text(taken.key)} ${taken.token}`, { fromMs, untilMs });
    }
  }

  /** Checks a job that a node is about to hand out. */
  #started(taken: TakenKey | null): TakenKey | null {
    const { time } = this.#stage;
    if (taken !== null && !this.#generation.isOver) {
      const value = text(taken.record.value);
      const failures = taken.record.job?.attempts ?? 0;
      const earlyMs = (this.#jobs.get(value)?.notBeforeMs[failures] ?? 0) - time.now;
      this.#stage.guard(() => {
        check(earlyMs <= 0, "no job starts early", () => `${value} by ${earlyMs} ms`);
        check(failures < attempts, "attempts", () => `${value} runs after ${failures} failures`);
      });
    }
    return taken;
  }

  async #requeue(): Promise<void> {
    const from = bytes(this.#failed);
    const to = bytes(this.#queue);
    await this.#send(({ keyspace }, call) =>
      requeue(keyspace, { from, to, start: from, limit: 3 }, call),
    );
  }

  /** Deletes a prefix, and writes one of its keys again before the last repetition. */
  async #delete(): Promise<void> {
    const prefix = `trash-${this.#name()}/`;
    const put = (name: string, value: string) =>
      this.#send(({ keyspace }, call) => keyspace.execute(make.put(prefix + name, value), call));
    const written = await Promise.all(["a", "b", "c"].map((name) => put(name, "earlier")));
    const request = { prefix: bytes(prefix), start: null, limit: 2, fence: null };
    await this.#repeat(
      ({ keyspace }, call, idempotency) => keyspace.deletePrefix({ ...request, idempotency }, call),
      ({ count, next }) => [count, next && text(next)],
      async ({ count }) => {
        if (written.every(({ type }) => type === "done")) {
          check(count === 2, "applied once", () => `${count} keys of ${prefix} were deleted`);
          this.#spared.push(...((await put("a", "later")).type === "done" ? [`${prefix}a`] : []));
        }
      },
    );
  }

  /**
   * Sends a request with one Idempotency-Key until it is answered, sometimes twice at once, and
   * sometimes again after `between`. All answers must agree in their `gist`.
   */
  async #repeat<T>(
    run: Run<T | null>,
    gist: (answer: T) => unknown = (answer) => answer,
    between?: (answer: T) => Promise<void>,
  ): Promise<T | null> {
    const idempotency = { key: this.#name(), fingerprint: "", client: "c1" };
    const answers: T[] = [];
    let user: string | null | undefined;
    const send = async (): Promise<boolean> => {
      const ending = await this.#send((node, call) => {
        // Clients get their token in the middle of a run, and a key belongs to its user.
        user = user === undefined ? call.principal.user : user;
        return user === call.principal.user
          ? run(node, call, idempotency)
          : Promise.reject(new ServiceError("forbidden", "another user has sent this before"));
      });
      answers.push(...(ending.type === "done" && ending.value !== null ? [ending.value] : []));
      return ending.type === "done" || (ending.type === "failed" && ending.reason === "lock_lost");
    };
    for (let left = 3; left > 0; left--) {
      const sent = this.#random.chance(0.3) ? [send(), send()] : [send()];
      left = (await Promise.all(sent)).includes(true) ? 0 : left;
    }
    const [first = null] = answers;
    if (first !== null && (between !== undefined || this.#random.chance(0.2))) {
      await between?.(first);
      await send();
    }
    const gists = [...new Set(answers.map((answer) => JSON.stringify(gist(answer))))];
    check(gists.length <= 1, "applied once", () => `${idempotency.key}: ${gists.join(" and ")}`);
    this.#stage.count("checked", "repeated requests", answers.length - 1);
    return first;
  }

  #send<T>(run: (node: Entrances, call: Call) => Promise<T>) {
    return this.#stage.request(
      "queues",
      true,
      ({ keyspace, queues }, call) => run({ keyspace, queues }, call),
      this.#generation,
    );
  }

  /** Returns the earliest end of a delay on a clock that runs fast. */
  #after(sinceMs: number, delayMs: number): number {
    return sinceMs + delayMs * (1 - this.#stage.scenario.drift);
  }

  #name(): string {
    return `job${this.#generation.suffix}-${String(++this.#names).padStart(5, "0")}`;
  }
}
