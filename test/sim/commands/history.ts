import type { Operation } from "../../../server/data/keyspace/operations.ts";
import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import type { KeyRecord } from "../../../storage/commands/commands.ts";
import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import { check } from "../violation.ts";

/** The parts of a record that answers must report truly. */
export interface Version {
  /** The value, or the checksum of a large one. */
  readonly value: string;
  readonly contentType: string;
  readonly createRevision: number;
  readonly modRevision: number;
  readonly version: number;
}

/** A change of a key, as its first replica has applied it. */
interface Change {
  readonly key: string;
  readonly kind: "put" | "delete" | "expire";
  readonly revision: number;
  readonly before: Version | null;
  readonly after: Version | null;
  readonly atMs: number;
  /** Whether it has removed a key that was absent for clients already. */
  readonly wasHidden: boolean;
  /** Whether an answer has reported it. */
  isReported: boolean;
}

/** The answer to a transaction, or to a single write in that form. */
export interface Answer {
  readonly compares: readonly object[];
  readonly succeeded: boolean;
  readonly operations: readonly Operation[];
  readonly results: readonly object[];
  readonly revision: number;
}

/** A request whose answer does not name its changes. */
interface Excuse {
  readonly covers: (key: string) => boolean;
  readonly fromMs: number;
  readonly untilMs: number;
}

export function versionOf(record: KeyRecord | null): Version | null {
  if (record === null) {
    return null;
  }
  const { contentType, createRevision, modRevision, version, large } = record;
  const value = large ? largeValueOf(large.sha256) : latin1Of(record.value);
  return { value, contentType, createRevision, modRevision, version };
}

export function largeValueOf(sha256: Uint8Array): string {
  return `large ${Buffer.from(sha256).toString("hex")}`;
}

/** Returns a request or an answer as text. */
export const describe = (value: unknown): string =>
  JSON.stringify(value, (_name, each: unknown) => {
    const { data } = (each ?? {}) as { data?: number[] };
    const shown = data ? Buffer.from(data) : each;
    const text = shown instanceof Uint8Array ? latin1Of(shown) : shown;
    return typeof text === "bigint" || typeof text === "string" ? String(text).slice(0, 60) : text;
  });

const isSame = (a: Version | null, b: Version | null): boolean =>
  JSON.stringify(a) === JSON.stringify(b);

/**
 * The changes of all keys, and the answers that clients have got. It does not predict whether a
 * write is refused or a job is spared. It checks that whatever an answer says has happened, and
 * that nothing else has.
 */
export class History {
  readonly #changes = new Map<string, Change[]>();
  readonly #positions = new Map<number, number>();
  readonly #answers: Answer[] = [];
  readonly #excuses: Excuse[] = [];

  add({ shard, index, events }: ShardChanges, atMs: number): void {
    if (index <= (this.#positions.get(shard) ?? 0)) {
      return;
    }
    this.#positions.set(shard, index);
    for (const { kind, revision, record, ...event } of events) {
      const key = latin1Of(event.key);
      const changes = this.#changes.get(key) ?? [];
      const before = changes.at(-1)?.after ?? null;
      const after = versionOf(record);
      const wasHidden = event.dueMs !== undefined;
      changes.push({ key, kind, revision, before, after, atMs, wasHidden, isReported: false });
      this.#changes.set(key, changes);
    }
  }

  answered(answer: Answer): void {
    this.#answers.push(answer);
  }

  /** Notes a request that may have changed some keys without saying so. */
  excuse(covers: Excuse["covers"], fromMs: number, untilMs: number): void {
    this.#excuses.push({ covers, fromMs, untilMs });
  }

  /** The time of the last change. */
  get changedMs(): number {
    return Math.max(0, ...[...this.#changes.values()].map((all) => all.at(-1)?.atMs ?? 0));
  }

  /** The keys that exist now. */
  get keys(): Map<string, Version> {
    const last = [...this.#changes].map(([key, all]) => [key, all.at(-1)?.after ?? null] as const);
    return new Map(last.filter(([, version]) => version !== null));
  }

  /** Throws if an answer or a change is wrong. Every transaction must have ended. */
  check(): void {
    const all = [...this.#changes.values()].flat().sort((a, b) => a.revision - b.revision);
    const byRevision = Map.groupBy(all, ({ revision }) => revision);
    for (const answer of this.#answers) {
      this.#checkWithHidden(answer, byRevision.get(answer.revision) ?? []);
    }
    const marks = new Set<string>();
    for (const change of all) {
      this.#checkCause(change, byRevision.get(change.revision) ?? [], marks);
      marks.add(change.after?.contentType ?? "");
    }
  }

  /** An answer must be true, if some of the keys are absent that were hidden at their removal. */
  #checkWithHidden(answer: Answer, changes: readonly Change[]): void {
    const keys = [...answer.compares, ...answer.operations].map(({ key }) => latin1Of(key));
    const open = [...new Set(keys)].filter(
      (key) => this.#changes.get(key)?.find((it) => it.revision >= answer.revision)?.wasHidden,
    );
    for (let subset = 2 ** open.length - 1; ; subset--) {
      try {
        const hidden = open.filter((_, at) => subset & (2 ** at));
        return this.#checkAnswer(answer, changes, hidden);
      } catch (error) {
        if (subset === 0) {
          throw error;
        }
      }
    }
  }

  #checkAnswer(answer: Answer, changes: readonly Change[], hidden: readonly string[]): void {
    const { compares, succeeded, operations, results, revision } = answer;
    const expect = (isSo: boolean, what: string): void =>
      check(isSo, "answers are true", () => `${what}: ${describe(answer)} ${describe(changes)}`);
    expect(results.length === operations.length, "the number of results");
    if (!results.some(isChange)) {
      // The revision of such an answer is not that of a moment.
      const records = results.map(({ record }) => versionOf(record ?? null));
      const isKnown = (record: Version | null, at: number): boolean =>
        record === null || this.#of(operations[at].key).some(({ after }) => isSame(after, record));
      return expect(records.every(isKnown), "a record that never was");
    }
    const now = new Map<string, Version | null>();
    const before = (key: Uint8Array): Version | null =>
      hidden.includes(latin1Of(key))
        ? null
        : (this.#of(key).findLast((change) => change.revision < revision)?.after ?? null);
    const reported = new Set<Change>();
    const isOpen = (it: Change): boolean => !it.isReported && !it.wasHidden && !reported.has(it);
    expect(compares.every((it) => holds(it, before(it.key))) === succeeded, "the branch");
    for (const [at, operation] of operations.entries()) {
      const key = latin1Of(operation.key);
      const old = now.has(key) ? now.get(key) : before(operation.key);
      const result = results[at];
      const next = isChange(result) ? versionAfter(old, operation, revision) : old;
      expect(isResultTrue(operation, result, old, next), `result ${at}`);
      now.set(key, next);
      if (isChange(result)) {
        const change = changes.find((it) => it.key === key && isOpen(it));
        expect(change !== undefined && isSame(change.after, next), `the change of result ${at}`);
        reported.add(change);
      }
    }
    expect(
      !changes.some((it) => now.has(it.key) && isOpen(it)),
      "a change that it does not report",
    );
    reported.forEach((change) => (change.isReported = true));
  }

  /** `marks` has the content types of all earlier changes. */
  #checkCause(change: Change, together: readonly Change[], marks: ReadonlySet<string>): void {
    const { key, kind, before, after, atMs } = change;
    const mark = after?.contentType ?? "";
    const isRewrite = before?.value === after?.value && before?.contentType === mark;
    if (change.isReported || kind === "expire" || isRewrite) {
      return;
    }
    if (together.some((other) => isMove(change, other) || isMove(other, change))) {
      return;
    }
    const isCopy = before === null && marks.has(mark) && mark.startsWith("mark/");
    check(!isCopy, "each job exists once", () => `this is a copy: ${describe(change)}`);
    const isExcused = this.#excuses.some(
      ({ covers, fromMs, untilMs }) => fromMs <= atMs && atMs <= untilMs && covers(key),
    );
    check(isExcused, "answers are true", () => `no answer reports ${describe(change)}`);
  }

  #of(key: Uint8Array): readonly Change[] {
    return this.#changes.get(latin1Of(key)) ?? [];
  }
}

function isMove(from: Change, to: Change): boolean {
  const isRenamed = from.kind === "delete" && to.before === null && from.key !== to.key;
  const [old, next] = [from.before, to.after];
  return isRenamed && old?.value === next?.value && old?.contentType === next?.contentType;
}

function isChange(result: { type: string; deleted?: boolean }): boolean {
  return result.type === "put" || result.type === "update" || result.deleted === true;
}

function versionAfter(old: Version | null, operation, revision: number): Version | null {
  if (operation.type === "delete") {
    return null;
  }
  const isPut = operation.type === "put";
  return {
    value: valueAfter(old?.value, operation),
    contentType: (isPut ? null : old?.contentType) ?? operation.contentType ?? "text/plain",
    createRevision: old?.createRevision ?? revision,
    modRevision: revision,
    version: (old?.version ?? 0) + 1,
  };
}

function valueAfter(old: string | undefined, operation): string {
  if (operation.type === "increment") {
    return /^-?\d+$/.test(old ?? "0") ? String(BigInt(old ?? 0) + operation.by) : "no number";
  }
  const kept = operation.type === "append" ? (old ?? "") : "";
  return kept + latin1Of(operation.value);
}

function isResultTrue(operation, result, old: Version | null, next: Version | null): boolean {
  if (operation.type === "get") {
    return isSame(versionOf(result.record), old);
  }
  if (operation.type === "touch") {
    const isFound = result.type === "touch";
    const shown = versionOf(result.record ?? null);
    return isFound === (old !== null) && isSame(shown, operation.wantRecord ? old : null);
  }
  const isShown = operation.wantPrevious === true && isChange(result);
  if (!isSame(versionOf(result.previous ?? null), isShown ? old : null)) {
    return false;
  }
  if (operation.type === "delete") {
    return result.rewritten === true ? !result.deleted : result.deleted === (old !== null);
  }
  const value = operation.type === "append" ? String(next.value.length) : next.value;
  const hasValue = operation.type === "put" || latin1Of(result.value) === value;
  return hasValue && result.created === (old === null) && result.version === next.version;
}

function holds({ target, operator, operand }, key: Version | null): boolean {
  if (target === "value" && key === null) {
    return operator === "not_equal";
  }
  const own = {
    value: () => key.value,
    number: () => BigInt(key?.value ?? 0),
    version: () => key?.version ?? 0,
    create_revision: () => key?.createRevision ?? 0,
    mod_revision: () => key?.modRevision ?? 0,
    exists: () => Number(key !== null),
  }[target]();
  const other = target === "value" ? latin1Of(operand) : operand;
  const [less, greater] = [own < other, own > other];
  const equal = own === other;
  return { equal, not_equal: !equal, less, greater, at_most: !greater, at_least: !less }[operator];
}
