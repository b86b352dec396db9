/**
 * One operation on one object, as its client saw it. `call` and `return` are positions in a common
 * order of all calls and returns.
 */
export interface Operation<Input, Output> {
  readonly call: number;
  /**
   * Position of the answer, or null if there was no answer. An operation without an answer may take
   * effect at any time after its call, or never.
   */
  readonly return: number | null;
  readonly input: Input;
  /** Answer, or null if there was no answer. */
  readonly output: Output | null;
}

/** Behaviour of an object that executes one operation after another. */
export interface Model<State, Input, Output> {
  readonly initial: State;
  /**
   * Returns all states that are possible after the object has answered `input` with `output`.
   * Returns no state if the object cannot give this answer. If `output` is null, the answer is
   * unknown, and the unchanged state may be omitted.
   */
  step(state: State, input: Input, output: Output | null): readonly State[];
  /** Returns equal strings for equal states. */
  keyOf(state: State): string;
  /**
   * Returns whether an operation with this answer changes no state. The search takes such an
   * operation as soon as it fits, and tries no other place for it.
   */
  readonly isObserver?: (input: Input, output: Output) => boolean;
}

/** Result of a check. `undecided` means that the search was stopped after `stepsMax` steps. */
export type Verdict = "linearizable" | "violation" | "undecided";

/**
 * One step of the search: the possible states at this point, and the operations that can come next.
 */
interface Frame<State> {
  readonly states: ReadonlyMap<string, State>;
  readonly candidates: readonly number[];
  /** Position in `candidates` of the next operation to try. */
  next: number;
}

/**
 * Checks whether a history is linearizable (Herlihy and Wing): some order of the operations must
 * respect real time and explain every answer.
 *
 * Uses the search of Wing and Gong with Lowe's cache of visited states ("Testing for
 * linearizability", 2017). The search tries answered operations first. It uses an unanswered
 * operation only if no answered operation fits. It takes exponential time in the worst case, so
 * each history should contain the operations on one object only.
 */
export function checkLinearizable<State, Input, Output>(
  model: Model<State, Input, Output>,
  operations: readonly Operation<Input, Output>[],
  stepsMax = 300_000,
): Verdict {
  const sorted = [...operations].sort((a, b) => a.call - b.call);
  const done = new Done(sorted.length);
  const tried = new Set<string>();
  const path: Frame<State>[] = [];
  let open = sorted.filter((operation) => operation.return !== null).length;
  let states: ReadonlyMap<string, State> = new Map([[model.keyOf(model.initial), model.initial]]);
  path.push(frameOf(model, states, sorted, done));
  for (let steps = 0; open > 0; steps++) {
    if (steps > stepsMax) {
      return "undecided";
    }
    const frame = path.at(-1);
    if (frame === undefined) {
      return "violation";
    }
    const chosen = frame.candidates[frame.next];
    frame.next += 1;
    const operation = chosen === undefined ? undefined : sorted[chosen];
    if (chosen === undefined || operation === undefined) {
      // No operation can come next, so the choice before this step was wrong. Undo it.
      path.pop();
      const last = path.at(-1);
      const taken = last?.candidates[last.next - 1];
      if (taken !== undefined) {
        done.flip(taken);
        open += sorted[taken]?.return === null ? 0 : 1;
      }
      continue;
    }
    states = stepAll(model, frame.states, operation);
    done.flip(chosen);
    if (states.size === 0 || !isNew(tried, done, states)) {
      done.flip(chosen);
      continue;
    }
    open -= operation.return === null ? 0 : 1;
    path.push(frameOf(model, states, sorted, done));
  }
  return "linearizable";
}

function frameOf<State, Input, Output>(
  model: Model<State, Input, Output>,
  states: ReadonlyMap<string, State>,
  sorted: readonly Operation<Input, Output>[],
  done: Done,
): Frame<State> {
  const candidates = candidatesOf(sorted, done);
  const observer = candidates.find((at) => {
    const operation = sorted[at];
    return (
      operation !== undefined &&
      operation.output !== null &&
      model.isObserver?.(operation.input, operation.output) === true &&
      stepAll(model, states, operation).size === states.size
    );
  });
  return { states, candidates: observer === undefined ? candidates : [observer], next: 0 };
}

/**
 * Returns the operations that can come next. An operation cannot come next if it was called after
 * another remaining operation had returned.
 */
function candidatesOf(
  sorted: readonly Operation<unknown, unknown>[],
  done: Done,
): readonly number[] {
  const answered: number[] = [];
  const unanswered: number[] = [];
  let firstReturn = Infinity;
  for (let at = done.firstOpen; at < sorted.length; at++) {
    const operation = sorted[at];
    if (operation === undefined || operation.call > firstReturn) {
      break;
    }
    if (done.has(at)) {
      continue;
    }
    if (operation.return === null) {
      unanswered.push(at);
    } else {
      firstReturn = Math.min(firstReturn, operation.return);
      answered.push(at);
    }
  }
  return [...answered, ...unanswered];
}

function stepAll<State, Input, Output>(
  model: Model<State, Input, Output>,
  states: ReadonlyMap<string, State>,
  { input, output }: Operation<Input, Output>,
): ReadonlyMap<string, State> {
  const next = new Map<string, State>();
  for (const state of states.values()) {
    for (const after of model.step(state, input, output)) {
      next.set(model.keyOf(after), after);
    }
  }
  return next;
}

function isNew(tried: Set<string>, done: Done, states: ReadonlyMap<string, unknown>): boolean {
  const size = tried.size;
  tried.add(`${done.key}/${[...states.keys()].sort().join("/")}`);
  return tried.size > size;
}

/** Set of the operations that already have a place in the order. */
class Done {
  readonly #words: Uint16Array;

  constructor(count: number) {
    this.#words = new Uint16Array(Math.ceil((count + 1) / 16));
  }

  get key(): string {
    return String.fromCharCode(...this.#words);
  }

  /**
   * All operations before the returned position are in the set. Some later operations may also be
   * in the set.
   */
  get firstOpen(): number {
    const word = this.#words.findIndex((bits) => bits !== 0xffff);
    return Math.max(0, word) * 16;
  }

  has(at: number): boolean {
    return (((this.#words[at >>> 4] ?? 0) >>> (at & 15)) & 1) === 1;
  }

  flip(at: number): void {
    this.#words[at >>> 4] = (this.#words[at >>> 4] ?? 0) ^ (1 << (at & 15));
  }
}
