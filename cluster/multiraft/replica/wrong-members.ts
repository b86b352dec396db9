import type { LogIndex, NodeId } from "../../types.ts";

/** Number of intervals between comparisons after which a report that was not repeated ends. */
const reportIntervals = 4;

/** The report of a member that has halted. `Replica` and `HaltedEntry` explain its fields. */
export interface MemberHalt {
  readonly appliedIndex: LogIndex;
  readonly mayHaveAnswered: boolean;
  readonly isTooFarBehind: boolean;
}

interface Report {
  /** The number of intervals for which the report still counts. */
  intervals: number;
  /** Null for a member with wrong rows. */
  readonly halt: MemberHalt | null;
}

/** The other members of a group that have recently reported wrong rows or a halt. */
export class WrongMembers {
  readonly #reports = new Map<NodeId, Report>();

  get isEmpty(): boolean {
    return this.#reports.size === 0;
  }

  has(member: NodeId): boolean {
    return this.#reports.has(member);
  }

  /** Returns the report of a member if it has halted, and otherwise null. */
  haltOf(member: NodeId): MemberHalt | null {
    return this.#reports.get(member)?.halt ?? null;
  }

  /** Returns whether one of these members has halted, and cannot keep further entries. */
  isAnyTooFarBehind(members: readonly NodeId[]): boolean {
    return !this.isEmpty && members.some((id) => this.haltOf(id)?.isTooFarBehind === true);
  }

  add(member: NodeId, halt: MemberHalt | null): void {
    this.#reports.set(member, { intervals: reportIntervals, halt });
  }

  /** Forgets the halt of a member, which may have started again with another release. */
  forgetHalt(member: NodeId): void {
    if (this.haltOf(member) !== null) {
      this.#reports.delete(member);
    }
  }

  /** Must be called at each interval between comparisons. */
  age(): void {
    for (const [member, report] of this.#reports) {
      if (report.intervals > 0) {
        report.intervals -= 1;
      } else {
        this.#reports.delete(member);
      }
    }
  }
}
