interface Branch<T> {
  /** The characters between the parent and this branch. */
  text: string;
  value: T | undefined;
  /** The branches below this one, by the first character of their text. Null if there are none. */
  children: Map<string, Branch<T>> | null;
}

/**
 * A map from prefixes to values (a radix tree). The time to find all prefixes of a key depends on
 * the length of the key, but not on the number of prefixes.
 */
export class PrefixTree<T extends object> {
  readonly #root: Branch<T> = { text: "", value: undefined, children: null };

  get(prefix: string): T | undefined {
    const { branch, rest } = this.#walk(prefix);
    return rest === "" ? branch.value : undefined;
  }

  set(prefix: string, value: T): void {
    const { branch, rest } = this.#walk(prefix);
    const child = branch.children?.get(rest.charAt(0));
    if (rest === "") {
      branch.value = value;
    } else if (child === undefined) {
      branch.children ??= new Map();
      branch.children.set(rest.charAt(0), { text: rest, value, children: null });
    } else {
      split(child, rest);
      this.set(prefix, value);
    }
  }

  delete(prefix: string): void {
    const { branch, parent, rest } = this.#walk(prefix);
    if (rest !== "") {
      return;
    }
    branch.value = undefined;
    if (parent !== null && (branch.children?.size ?? 0) === 0) {
      parent.children?.delete(branch.text.charAt(0));
      this.#merge(parent);
    } else {
      this.#merge(branch);
    }
  }

  /** Calls `visit` with the value of each prefix of `key`, the shortest prefix first. */
  forPrefixesOf(key: string, visit: (value: T) => void): void {
    this.#walk(key, visit);
  }

  /** Returns the deepest branch whose path is a prefix of `key`, and the rest of the key. */
  #walk(key: string, visit?: (value: T) => void) {
    let parent: Branch<T> | null = null;
    let branch = this.#root;
    for (let at = 0; ; at += branch.text.length) {
      if (branch.value !== undefined) {
        visit?.(branch.value);
      }
      const child = branch.children?.get(key.charAt(at));
      if (child === undefined || !key.startsWith(child.text, at)) {
        return { branch, parent, rest: key.slice(at) };
      }
      parent = branch;
      branch = child;
    }
  }

  /** Merges a branch that has no value with its only child. */
  #merge(branch: Branch<T>): void {
    const [child, another] = branch.children?.values() ?? [];
    if (branch !== this.#root && branch.value === undefined && child && another === undefined) {
      Object.assign(branch, { ...child, text: branch.text + child.text });
    }
  }
}

/** Divides a branch at the first character in which its text differs from `other`. */
function split<T>(branch: Branch<T>, other: string): void {
  let at = 0;
  while (at < other.length && branch.text[at] === other[at]) {
    at += 1;
  }
  const lower = { ...branch, text: branch.text.slice(at) };
  branch.text = branch.text.slice(0, at);
  branch.value = undefined;
  branch.children = new Map([[lower.text.charAt(0), lower]]);
}
