import type { NodeId } from "../../types.ts";

/** Number of intervals between comparisons after which a report that was not repeated ends. */
const reportIntervals = 4;

/** The other members of a group that have recently reported wrong rows. */
export class WrongMembers {
  /** The number of intervals for which each report still counts. */
  readonly #reports = new Map<NodeId, number>();

  get isEmpty(): boolean {
    return this.#reports.size === 0;
  }

  has(member: NodeId): boolean {
    return this.#reports.has(member);
  }

  add(member: NodeId): void {
    this.#reports.set(member, reportIntervals);
  }

  /** Must be called at each interval between comparisons. */
  age(): void {
    for (const [member, intervals] of this.#reports) {
      if (intervals > 0) {
        this.#reports.set(member, intervals - 1);
      } else {
        this.#reports.delete(member);
      }
    }
  }
}
