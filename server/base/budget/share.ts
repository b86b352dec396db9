/** Part of a limit that short requests always have. */
const headroomPart = 1 / 8;

/**
 * Counts the use of one limit, such as the memory or the connections of a client.
 *
 * Lasting use is that of watches and waits, which stay as long as their clients like. It may fill
 * the whole limit. All other use shares the limit with it, but always has the headroom. So the sum
 * can exceed the limit by the headroom.
 */
export class Share {
  readonly max: number;
  used = 0;
  /** The lasting part of `used`. */
  lasting = 0;
  readonly #headroom: number;

  constructor(max: number, headroom: number = headroomPart * max) {
    this.max = max;
    this.#headroom = headroom;
  }

  /** Returns whether `amount` more fits into `part` of the limit, or into that of the headroom. */
  fits(amount: number, part = 1, partOfHeadroom: number = part): boolean {
    if (this.used + amount <= part * this.max) {
      return true;
    }
    return (
      partOfHeadroom > 0 && this.used - this.lasting + amount <= partOfHeadroom * this.#headroom
    );
  }

  /** Returns whether a used amount may become lasting. */
  mayLast(amount: number): boolean {
    return this.lasting + amount <= this.max;
  }
}
