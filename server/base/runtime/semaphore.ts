/** Runs tasks while their slots together are at most `count`. Further tasks wait in order. */
export class Semaphore {
  #free: number;
  /** The waiting tasks. Those before `#next` have begun. */
  readonly #waiting: { readonly slots: number; readonly begin: () => void }[] = [];
  #next = 0;

  constructor(count: number) {
    this.#free = count;
  }

  /** Runs the task as soon as its slots, at most `count`, are free. Returns its result. */
  async run<T>(task: () => Promise<T> | T, slots = 1): Promise<T> {
    if (this.#free >= slots && this.#next === this.#waiting.length) {
      this.#free -= slots;
    } else {
      await new Promise<void>((begin) => this.#waiting.push({ slots, begin }));
    }
    try {
      return await task();
    } finally {
      this.#free += slots;
      this.#beginNext();
    }
  }

  #beginNext(): void {
    let task = this.#waiting[this.#next];
    for (; task !== undefined && task.slots <= this.#free; task = this.#waiting[this.#next]) {
      this.#free -= task.slots;
      this.#next += 1;
      task.begin();
    }
    // `shift` would move the whole list each time: 0.1 ms if 250,000 tasks wait.
    if (2 * this.#next > this.#waiting.length) {
      this.#waiting.splice(0, this.#next);
      this.#next = 0;
    }
  }
}
