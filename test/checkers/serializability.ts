/** A read of a whole list, or the append of an element that no other step appends. */
export type ListStep =
  | { readonly type: "read"; readonly key: string; readonly list: readonly string[] }
  | { readonly type: "append"; readonly key: string; readonly element: string };

/** A transaction on lists. An operation on one key is a transaction with one step. */
export interface ListTransaction {
  readonly name: string;
  /** Positions in the common order of all calls and answers. */
  readonly call: number;
  readonly return: number;
  /** An `unknown` transaction may take effect at any time after its call, or never. */
  readonly outcome: "committed" | "refused" | "unknown";
  readonly steps: readonly ListStep[];
}

/** The content of every list after all transactions. */
export type Lists = ReadonlyMap<string, readonly string[]>;

/** For each transaction, those that must come after it, and the reason. */
type Graph = Map<ListTransaction, Map<ListTransaction, string>>;

/**
 * Checks that one order of all transactions respects real time and explains every read.
 *
 * The final lists show the order of all appends, and a read shows its place among them. So no
 * search is needed: such an order exists exactly if these dependencies have no cycle. See Kingsbury
 * and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations".
 */
export function checkSerializable(history: readonly ListTransaction[], lists: Lists): string[] {
  const isPresent = ({ key, element }: Append): boolean =>
    lists.get(key)?.includes(element) === true;
  const applied = history.filter(
    (each) => each.outcome === "committed" || appendsOf(each).some(isPresent),
  );
  const problems = [
    ...strangeElements(history, lists),
    ...applied.flatMap((each) => {
      const lost = appendsOf(each).find((append) => !isPresent(append));
      if (each.outcome === "refused") {
        return `${each.name} was refused, but has changed a list`;
      }
      return lost === undefined ? [] : `${each.name} has lost its append to ${lost.key}`;
    }),
    ...applied.flatMap((each) => impossibleReads(each, lists)),
  ];
  return problems.length > 0 ? problems : cyclesIn(dependenciesOf(applied, lists));
}

type Append = Extract<ListStep, { type: "append" }>;

function appendsOf({ steps }: Pick<ListTransaction, "steps">): readonly Append[] {
  return steps.filter((step) => step.type === "append");
}

function strangeElements(history: readonly ListTransaction[], lists: Lists): string[] {
  const sent = new Set(history.flatMap(appendsOf).map(({ key, element }) => `${key} ${element}`));
  return [...lists].flatMap(([key, list]) =>
    list.flatMap((element, at) => {
      if (!sent.has(`${key} ${element}`)) {
        return `nobody has appended ${element} to ${key}`;
      }
      return list.indexOf(element) < at ? `${element} was appended to ${key} twice` : [];
    }),
  );
}

/** A read must see a beginning of the final list, with exactly its own earlier appends. */
function impossibleReads({ name, steps }: ListTransaction, lists: Lists): string[] {
  return steps.flatMap((step, at) => {
    if (step.type !== "read") {
      return [];
    }
    const { key, list } = step;
    const isWrong = (other: ListStep, place: number): boolean =>
      other.type === "append" && other.key === key && list.includes(other.element) !== place < at;
    const isBeginning = list.every((element, place) => lists.get(key)?.[place] === element);
    return isBeginning && !steps.some(isWrong)
      ? []
      : `${name} cannot have read ${key} = ${list.join()}`;
  });
}

function dependenciesOf(applied: readonly ListTransaction[], lists: Lists): Graph {
  const graph: Graph = new Map(applied.map((each) => [each, new Map<ListTransaction, string>()]));
  const add = (from: ListTransaction | undefined, to: typeof from, why: string): void => {
    if (from !== undefined && to !== undefined && from !== to && !graph.get(from)?.has(to)) {
      graph.get(from)?.set(to, why);
    }
  };
  const writers = new Map(
    applied.flatMap((each) =>
      appendsOf(each).map(({ key, element }) => [`${key} ${element}`, each] as const),
    ),
  );
  const writer = (key: string, at: number) => writers.get(`${key} ${lists.get(key)?.[at]}`);
  for (const [key, list] of lists) {
    list.forEach((_, at) => add(writer(key, at - 1), writer(key, at), `appends to ${key} before`));
  }
  for (const each of applied) {
    for (const { key, list } of each.steps.filter((step) => step.type === "read")) {
      add(writer(key, list.length - 1), each, `is seen in ${key} by`);
      add(each, writer(key, list.length), `reads ${key} without`);
    }
  }
  for (const each of applied.filter(({ outcome }) => outcome === "committed")) {
    applied.forEach((later) => each.return < later.call && add(each, later, "ends before"));
  }
  return graph;
}

/** Describes a shortest cycle, if there is one. */
function cyclesIn(graph: Graph): string[] {
  const earlier = new Map([...graph.keys()].map((each) => [each, 0]));
  const count = (from: ListTransaction, by: number): readonly ListTransaction[] =>
    [...(graph.get(from)?.keys() ?? [])].filter((to) => {
      earlier.set(to, (earlier.get(to) ?? 0) + by);
      return earlier.get(to) === 0;
    });
  graph.forEach((_, each) => count(each, 1));
  const ordered = [...graph.keys()].filter((each) => earlier.get(each) === 0);
  for (const each of ordered) {
    ordered.push(...count(each, -1));
  }
  const left = [...graph.keys()].filter((each) => earlier.get(each) !== 0);
  const cycles = left.map((each) => cycleThrough(graph, each)).filter((cycle) => cycle !== null);
  cycles.sort((a, b) => a.length - b.length);
  return cycles.slice(0, 1).map((cycle) => `a cycle: ${cycle.join(", ")}`);
}

function cycleThrough(graph: Graph, start: ListTransaction): readonly string[] | null {
  const paths = new Map<ListTransaction, readonly string[]>([[start, []]]);
  for (const [from, path] of paths) {
    for (const [to, why] of graph.get(from) ?? []) {
      if (to === start || !paths.has(to)) {
        paths.set(to, [...path, `${from.name} ${why} ${to.name}`]);
      }
      if (to === start) {
        return paths.get(to) ?? null;
      }
    }
  }
  return null;
}
