/**
 * An action of a client on a queue. `call` and `return` are positions in a common order of all
 * calls and returns. `return` is null if the request had no answer, so it may have taken effect at
 * any later time.
 */
export type JobEvent =
  | {
      readonly type: "added";
      readonly job: string;
      readonly call: number;
      readonly return: number | null;
    }
  | JobTake
  /** The job was deleted with the token of its claim. */
  | {
      readonly type: "finished";
      readonly job: string;
      readonly call: number;
      readonly return: number | null;
    }
  | { readonly type: "given_back"; readonly job: string; readonly call: number }
  /** The result of a linearizable read after all other events. */
  | { readonly type: "seen"; readonly job: string; readonly isThere: boolean };

/** An attempt to take the next job of a queue. */
export interface JobTake {
  readonly type: "taken";
  readonly queue: string;
  /** The job, or null if the client got none. */
  readonly job: string | null;
  readonly token: number;
  readonly ttlMs: number;
  /** Whether the client knows the outcome. */
  readonly isSure: boolean;
  readonly call: number;
  readonly return: number;
  readonly callMs: number;
  readonly returnMs: number;
}

type EventOf<Type extends JobEvent["type"]> = Extract<JobEvent, { type: Type }>;

/**
 * Time for which a queue may skip a job after a failed attempt to take it, because the queue still
 * reserves the job for this attempt.
 */
const passedOverMs = 1000;
/**
 * If an attempt takes at least this long, its node may have lost the leader's first answer and
 * asked again. The queue then skips the job in the lost answer.
 */
const lostContactMs = 40;
/**
 * Time after which an attempt without an answer can still claim a job, for example because the
 * leader was paused.
 */
const lateMs = 4000;

/**
 * Returns a sentence for each violation in the history of queues:
 *
 * - a job was lost, finished twice, or taken after it was finished;
 * - two clients had a job at the same time;
 * - a client got a job although an earlier job was free.
 *
 * @param drift maximum relative error of the nodes' clocks
 * @param resetsMs the times at which a connection between nodes broke, and lost answers at once
 */
export function checkQueues(
  events: readonly JobEvent[],
  drift: number,
  resetsMs: readonly number[] = [],
): readonly string[] {
  const of = <Type extends JobEvent["type"]>(type: Type): readonly EventOf<Type>[] =>
    events.filter((event): event is EventOf<Type> => event.type === type);
  const [added, finished, takes] = [of("added"), of("finished"), of("taken")];
  const sure = finished.filter((each) => each.return !== null);
  const wrong: string[] = [];
  for (const [job, times] of Map.groupBy(sure, (each) => each.job)) {
    if (times.length > 1) {
      wrong.push(`${job} was finished ${times.length} times`);
    }
  }
  for (const { job, isThere } of of("seen")) {
    const isKnown = added.some((each) => each.job === job && each.return !== null);
    if (isKnown && !isThere && !finished.some((each) => each.job === job)) {
      wrong.push(`${job} is lost`);
    }
  }
  for (const take of takes.filter(({ job }) => job !== null)) {
    if (sure.some((each) => each.job === take.job && (each.return ?? Infinity) < take.call)) {
      wrong.push(`${take.job} was taken after it was finished`);
    }
  }
  wrong.push(...sharedJobs(takes, of("given_back"), drift), ...skippedJobs(takes, added, resetsMs));
  return wrong;
}

function sharedJobs(
  takes: readonly JobTake[],
  givenBack: readonly EventOf<"given_back">[],
  drift: number,
): readonly string[] {
  const wrong: string[] = [];
  for (const first of takes) {
    const endMs = first.callMs + first.ttlMs * (1 - drift);
    const isKept = !givenBack.some(({ job, call }) => job === first.job && call > first.return);
    for (const next of takes) {
      const isSame = first.job !== null && first.job === next.job && first !== next;
      if (isSame && isKept && first.token <= next.token && next.returnMs < endMs) {
        wrong.push(`${first.job} was taken with ${first.token} and ${next.token} at the same time`);
      }
    }
  }
  return wrong;
}

/** Returns for how many milliseconds the queue may skip a job after an attempt to take it. */
function doubtMs(
  { isSure, callMs, returnMs, ttlMs }: JobTake,
  resetsMs: readonly number[],
): number {
  if (!isSure) {
    return lateMs + Math.max(passedOverMs, ttlMs) * 2;
  }
  const isReset = resetsMs.some((ms) => callMs <= ms && ms <= returnMs);
  return isReset || returnMs - callMs >= lostContactMs ? passedOverMs : -Infinity;
}

/**
 * Returns whether an attempt without an answer may have claimed a job when it was first passed
 * over. That claim has expired, so the job is a suspect, and may wait for other suspects.
 */
function mayBeSuspect(added: EventOf<"added">, takes: readonly JobTake[]): boolean {
  const own = takes.filter(({ queue }) => added.job.startsWith(queue));
  const [passing] = own
    .filter(({ job, call }) => job !== null && job > added.job && call > (added.return ?? 0))
    .sort((a, b) => a.call - b.call);
  return own.some(
    (each) =>
      passing !== undefined &&
      !each.isSure &&
      each.callMs < passing.returnMs &&
      each.returnMs + doubtMs(each, []) > passing.callMs,
  );
}

/** Returns a sentence for each job that a client got although an earlier job was free. */
function skippedJobs(
  takes: readonly JobTake[],
  added: readonly EventOf<"added">[],
  resetsMs: readonly number[],
): readonly string[] {
  const wrong: string[] = [];
  for (const take of takes) {
    const { job, queue } = take;
    const isUnclear = takes.some(
      (each) =>
        each.queue === queue &&
        each.callMs < take.returnMs &&
        each.returnMs + doubtMs(each, resetsMs) > take.callMs,
    );
    if (job === null || isUnclear) {
      continue;
    }
    const first = added.find(
      (each) =>
        each.job.startsWith(queue) &&
        each.job < job &&
        each.return !== null &&
        each.return < take.call &&
        !takes.some((other) => other.job === each.job && other.call < take.return) &&
        !mayBeSuspect(each, takes),
    );
    if (first !== undefined) {
      wrong.push(`${job} was taken although ${first.job} was free`);
    }
  }
  return wrong;
}
