/** Number of changes after which they are merged into a new base. */
const changesMax = 64;

/**
 * Users or roles by name, in the order of their creation. It never changes: a change returns a new
 * object. That shares a large base with this one, and copies only the latest changes.
 */
export class Members<T extends { readonly name: string }> {
  readonly size: number;
  readonly #base: ReadonlyMap<string, T>;
  /** The new and the replaced members. */
  readonly #recent: ReadonlyMap<string, T>;
  /** The names that were deleted from the base. They may be in `#recent` again. */
  readonly #gone: ReadonlySet<string>;

  private constructor(
    base: ReadonlyMap<string, T>,
    recent = new Map<string, T>(),
    gone: ReadonlySet<string> = new Set(),
  ) {
    this.#base = base;
    this.#recent = recent;
    this.#gone = gone;
    this.size = base.size - gone.size + this.#appended().length;
  }

  /** Of two members with the same name, the later one takes the place of the earlier one. */
  static of<T extends { readonly name: string }>(all: readonly T[]): Members<T> {
    return new Members(new Map(all.map((each) => [each.name, each])));
  }

  get(name: string): T | undefined {
    return this.#recent.get(name) ?? (this.#gone.has(name) ? undefined : this.#base.get(name));
  }

  has(name: string): boolean {
    return this.get(name) !== undefined;
  }

  values(): readonly T[] {
    return [...this.#base.values()]
      .filter(({ name }) => !this.#gone.has(name))
      .map((each) => this.#recent.get(each.name) ?? each)
      .concat(this.#appended());
  }

  keys(): readonly string[] {
    return this.values().map(({ name }) => name);
  }

  /** Adds or replaces some members, and deletes those with the names in `removed`. */
  with(members: readonly T[], removed: readonly string[] = []): Members<T> {
    const recent = new Map(this.#recent);
    members.forEach((each) => recent.set(each.name, each));
    removed.forEach((name) => recent.delete(name));
    const gone = new Set([...this.#gone, ...removed.filter((name) => this.#base.has(name))]);
    const next = new Members(this.#base, recent, gone);
    return recent.size + gone.size > changesMax ? Members.of(next.values()) : next;
  }

  /** Returns the members that `other` lacks, or has in another form, in any order. */
  notIn(other: Members<T>): readonly T[] {
    const candidates =
      this.#base === other.#base
        ? [...new Set([...this.#recent.keys(), ...other.#recent.keys(), ...other.#gone])].map(
            (name) => this.get(name),
          )
        : this.values();
    return candidates.filter(
      (each): each is T => each !== undefined && other.get(each.name) !== each,
    );
  }

  /** Returns the members that have no place in the base. */
  #appended(): readonly T[] {
    return [...this.#recent.values()].filter(
      ({ name }) => this.#gone.has(name) || !this.#base.has(name),
    );
  }
}
