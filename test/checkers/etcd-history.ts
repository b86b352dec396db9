import type { KeyRequest, KeyValue, NamespaceRefusal } from "../../storage/namespace/requests.ts";
import { canonical, type Chronicle, deletionOf, Evaluation } from "./etcd-model.ts";
import { checkLinearizable, type Operation } from "./linearizability.ts";

/** A request to a namespace. */
export type EtcdInput =
  | KeyRequest
  | { readonly type: "compact"; readonly revision: number }
  | { readonly type: "grant" | "renew"; readonly id: bigint; readonly ttlSeconds: number }
  | { readonly type: "revoke" | "lease"; readonly id: bigint }
  | { readonly type: "leases" };

/** A refusal, or an answer with the fields that do not depend on clocks. */
export type EtcdOutput = NamespaceRefusal | { readonly revision: number };

/** A request and its outcome. `call` and `return` are milliseconds of one exact clock. */
export type EtcdOperation = Operation<EtcdInput, EtcdOutput>;

/** The end of a lease that may end from `dueMs` on. */
interface Expiry {
  readonly type: "expire";
  readonly id: bigint;
  readonly dueMs: number;
}

/** An input, with the number of its operation and the time of its call. */
type Numbered = readonly [at: number, input: EtcdInput | Expiry, callMs: number];

/** The keys are not part of the state, because the chronicle has them for each revision. */
interface State {
  readonly revision: number;
  readonly compacted: number;
  /** The time from which each lease may end. It does not depend on the order of renewals. */
  readonly leases: ReadonlyMap<bigint, number>;
}

interface Effect {
  readonly outputs: readonly (NamespaceRefusal | object)[];
  readonly changes?: readonly KeyValue[];
  readonly state?: State;
}

/**
 * Checks that one order of the operations respects real time, explains every answer, and makes
 * exactly the changes of the chronicle. A lease may end at any moment after its time to live, which
 * counts from the call of its last grant or renewal. The last operation should be a read.
 */
export function checkEtcdHistory(
  chronicle: Chronicle,
  operations: readonly EtcdOperation[],
): readonly string[] {
  const isStale = ({ input }: EtcdOperation) => input.type === "range" && input.isSerializable;
  const numbered = operations.flatMap((operation, at): Operation<Numbered, EtcdOutput>[] => {
    const { input, call, output } = operation;
    // A lease need not end when it may, so a renewal without an answer explains nothing.
    if (isStale(operation) || (input.type === "renew" && output === null)) {
      return [];
    }
    const own = { ...operation, input: [at, input, call] as const };
    if (input.type !== "grant" && input.type !== "renew") {
      return [own];
    }
    const dueMs = call + input.ttlSeconds * 1000;
    const expiry = [-1, { type: "expire", id: input.id, dueMs }, dueMs] as const;
    return [own, { call: dueMs, return: null, input: expiry, output: null }];
  });
  const explained = new Set<number>();
  const verdict = checkLinearizable<State, Numbered, EtcdOutput>(
    {
      initial: { revision: 1, compacted: -1, leases: new Map() },
      keyOf: ({ revision, compacted, leases }) => `${revision} ${compacted} ${[...leases].sort()}`,
      isObserver: ([, { type }], output) =>
        typeof output === "string" || !hasEffect({ type, ...output }),
      step: (state, input, output) => {
        const next = step(chronicle, state, input, output);
        next.forEach(() => explained.add(input[0]));
        return next;
      },
    },
    numbered,
    // Every lease may end without an answer, which multiplies the orders.
    5_000_000,
  );
  for (const [at, operation] of operations.entries()) {
    if (isStale(operation) && isTrueOfItsRevision(chronicle, operation)) {
      explained.add(at);
    }
  }
  const [first] = operations
    .filter(({ output }, at) => output !== null && !explained.has(at))
    .sort((a, b) => (a.return ?? 0) - (b.return ?? 0));
  if (first !== undefined) {
    return [`${verdict === "undecided" ? "undecided at" : "nothing explains"} ${canonical(first)}`];
  }
  return verdict === "linearizable" ? [] : [`the search for an order ends with: ${verdict}`];
}

interface Answered {
  readonly type: string;
  readonly answers?: readonly Answered[];
  readonly deleted?: number;
  readonly ttlSeconds?: number;
}

function hasEffect({ type, answers, deleted, ttlSeconds }: Answered): boolean {
  const reads = ["range", "lease", "leases"].includes(type);
  return answers?.some(hasEffect) ?? !(reads || deleted === 0 || ttlSeconds === 0);
}

/** Judges a serializable read, which may see any earlier state. */
function isTrueOfItsRevision(chronicle: Chronicle, { input, output }: EtcdOperation): boolean {
  if (output === null || typeof output === "string") {
    return true;
  }
  const state = { revision: output.revision, compacted: -1, leases: new Map() };
  return step(chronicle, state, [-1, input, 0], output).length > 0;
}

function step(
  chronicle: Chronicle,
  state: State,
  input: Numbered,
  output: EtcdOutput | null,
): readonly State[] {
  const ahead = typeof output === "string" ? 0 : (output ?? state).revision - state.revision;
  if (ahead !== 0 && ahead !== 1) {
    return [];
  }
  const { outputs, changes = [], state: next = state } = effectOf(chronicle, state, input);
  const revision = state.revision + Math.min(1, changes.length);
  const isAnswer = (it: NamespaceRefusal | object): boolean =>
    typeof it === "string" ? it === output : canonical({ ...it, revision }) === canonical(output);
  if (changes.length > 0 && canonical(changes) !== canonical(chronicle.changesAt(revision))) {
    return [];
  }
  const fits = output === null ? changes.length > 0 || next !== state : outputs.some(isAnswer);
  return fits ? [{ ...next, revision }] : [];
}

function effectOf(chronicle: Chronicle, state: State, [, input, callMs]: Numbered): Effect {
  const { revision, compacted, leases } = state;
  const keysOf = (id: bigint) => chronicle.keysAt(revision).filter(({ lease }) => lease === id);
  const begin = (id: bigint, ttlSeconds: number): Effect => {
    const dueMs = Math.max(leases.get(id) ?? 0, callMs + ttlSeconds * 1000);
    return {
      outputs: [{ ttlSeconds }],
      state: { ...state, leases: new Map(leases).set(id, dueMs) },
    };
  };
  const end = (id: bigint): Effect => ({
    outputs: [{}],
    changes: keysOf(id).map((kv) => deletionOf(kv, revision + 1)),
    state: { ...state, leases: new Map([...leases].filter(([other]) => other !== id)) },
  });
  switch (input.type) {
    case "compact":
      return input.revision <= compacted || input.revision > revision
        ? { outputs: [input.revision > revision ? "future_revision" : "compacted"] }
        : { outputs: [{}], state: { ...state, compacted: input.revision } };
    case "grant":
      return leases.has(input.id)
        ? { outputs: ["lease_exists"] }
        : begin(input.id, input.ttlSeconds);
    case "renew":
      return leases.has(input.id)
        ? begin(input.id, input.ttlSeconds)
        : { outputs: [{ ttlSeconds: 0 }] };
    case "revoke":
      return leases.has(input.id) ? end(input.id) : { outputs: ["lease_not_found"] };
    case "expire":
      return leases.get(input.id) === input.dueMs ? end(input.id) : { outputs: [] };
    case "lease":
      return {
        outputs: [{ exists: leases.has(input.id), keys: keysOf(input.id).map(({ key }) => key) }],
      };
    case "leases":
      return { outputs: [{ ids: [...leases.keys()].sort() }] };
    default: {
      const { refusals, answer, changes } = new Evaluation(chronicle, state, input);
      return refusals.size > 0 ? { outputs: [...refusals] } : { outputs: [answer], changes };
    }
  }
}
