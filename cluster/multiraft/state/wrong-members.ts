import type { LogIndex, NodeId } from "../../types.ts";

/** Number of intervals between comparisons after which a report that was not repeated ends. */
const reportIntervals = 4;

interface Report {
  /** The number of intervals for which the report still counts. */
  intervals: number;
  /** The applied index of a member that has halted. Null for one with wrong rows. */
  readonly haltedAfter: LogIndex | null;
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

  /** Returns the applied index of a member if it has halted, and otherwise null. */
  haltedAfter(member: NodeId): LogIndex | null {
    return this.#reports.get(member)?.haltedAfter ?? null;
  }

  add(member: NodeId, haltedAfter: LogIndex | null): void {
    this.#reports.set(member, { intervals: reportIntervals, haltedAfter });
  }

  /** Forgets the halt of a member, which may have started again with another release. */
  forgetHalt(member: NodeId): void {
    if (this.haltedAfter(member) !== null) {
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
