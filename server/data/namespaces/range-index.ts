import { firstFrom } from "../../../storage/namespace/key-tree.ts";

/** Something that has a range of keys. The bounds have one character per byte. */
export interface HasKeyRange {
  readonly bounds: readonly [start: string, end: string];
}

/** A node of an AVL tree. It has all items with the same bounds. */
interface Node<Item> {
  readonly start: string;
  readonly end: string;
  readonly items: Set<Item>;
  /** The highest end in this subtree. */
  endMax: string;
  height: number;
  left: Node<Item> | null;
  right: Node<Item> | null;
}

/** A set that finds the items whose ranges contain given keys, without visiting the others. */
export class RangeIndex<Item extends HasKeyRange> {
  readonly #ofKey = new Map<string, Set<Item>>();
  #root: Node<Item> | null = null;

  add(item: Item): void {
    const [start, end] = item.bounds;
    if (end === `${start}\0`) {
      this.#ofKey.set(start, (this.#ofKey.get(start) ?? new Set<Item>()).add(item));
    } else {
      this.#root = edited(this.#root, item, (items) => items.add(item));
    }
  }

  delete(item: Item): void {
    const [start, end] = item.bounds;
    const items = this.#ofKey.get(start);
    if (end !== `${start}\0`) {
      this.#root = edited(this.#root, item, (own) => own.delete(item));
    } else if (items?.delete(item) && items.size === 0) {
      this.#ofKey.delete(start);
    }
  }

  /** Returns each item whose range has one of the keys, once. */
  matching(sortedKeys: readonly string[]): readonly Item[] {
    const found: Item[] = [];
    const note = (item: Item): number => found.push(item);
    sortedKeys.forEach((key, at) => {
      if (key !== sortedKeys[at - 1]) {
        this.#ofKey.get(key)?.forEach(note);
      }
    });
    // The keys before `low` are below every start in the subtree.
    const visit = (node: Node<Item> | null, low: number): void => {
      if (node !== null && (sortedKeys[low] ?? node.endMax) < node.endMax) {
        visit(node.left, low);
        const first = firstFrom(sortedKeys, node.start, low);
        if ((sortedKeys[first] ?? node.end) < node.end) {
          node.items.forEach(note);
        }
        visit(node.right, first);
      }
    };
    visit(this.#root, 0);
    return found;
  }
}

/** Changes the items that have some bounds. Returns the new root of the subtree. */
function edited<Item>(
  root: Node<Item> | null,
  place: HasKeyRange,
  edit: (items: Set<Item>) => unknown,
): Node<Item> | null {
  const [start, end] = place.bounds;
  const node = root ?? leaf<Item>(start, end);
  if (start !== node.start || end !== node.end) {
    const side = (start === node.start ? end < node.end : start < node.start) ? "left" : "right";
    node[side] = edited(node[side], place, edit);
    return balanced(node);
  }
  edit(node.items);
  return node.items.size > 0 ? node : joined(node.left, node.right);
}

function leaf<Item>(start: string, end: string): Node<Item> {
  return { start, end, items: new Set(), endMax: end, height: 1, left: null, right: null };
}

/** Returns one tree for the two subtrees of a removed node. */
function joined<Item>(left: Node<Item> | null, right: Node<Item> | null): Node<Item> | null {
  if (left === null || right === null) {
    return left ?? right;
  }
  const [first, rest] = split(right);
  first.left = left;
  first.right = rest;
  return balanced(first);
}

function split<Item>(node: Node<Item>): readonly [first: Node<Item>, rest: Node<Item> | null] {
  if (node.left === null) {
    return [node, node.right];
  }
  const [first, rest] = split(node.left);
  node.left = rest;
  return [first, balanced(node)];
}

function balanced<Item>(node: Node<Item>): Node<Item> {
  const tilt = heightOf(node.left) - heightOf(node.right);
  const high = tilt > 0 ? "left" : "right";
  const low = tilt > 0 ? "right" : "left";
  const child = node[high];
  if (child === null || Math.abs(tilt) < 2) {
    return measured(node);
  }
  const inner = child[low];
  const isZigzag = inner !== null && inner.height > heightOf(child[high]);
  return lifted(node, isZigzag ? lifted(child, inner, low) : child, high);
}

/** Rotates the child on one side of a node into the place of that node. */
function lifted<Item>(node: Node<Item>, child: Node<Item>, side: "left" | "right"): Node<Item> {
  const other = side === "left" ? "right" : "left";
  node[side] = child[other];
  child[other] = measured(node);
  return measured(child);
}

function measured<Item>(node: Node<Item>): Node<Item> {
  const { left, right, end } = node;
  const endMax = left !== null && left.endMax > end ? left.endMax : end;
  node.endMax = right !== null && right.endMax > endMax ? right.endMax : endMax;
  node.height = 1 + Math.max(heightOf(left), heightOf(right));
  return node;
}

function heightOf(node: Node<unknown> | null): number {
  return node?.height ?? 0;
}
