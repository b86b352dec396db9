import { hash } from "node:crypto";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import type { StateMachine } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { Entry } from "../../cluster/types.ts";

/** The harness of each kind of state machine. Every release that has the kind has this file. */
const harnesses = {
  data: ["test/support/shard-harness.ts", "ShardHarness"],
  meta: ["test/storage/meta-harness.ts", "MetaHarness"],
  namespace: ["test/storage/namespace/harness.ts", "NamespaceHarness"],
} as const;

export type Kind = keyof typeof harnesses;

/** The log of one shard from its first entry on. */
export interface Log {
  readonly kind: Kind;
  readonly shard: number;
  /** The term of each entry, and its commands in hexadecimal. Other entries have no text. */
  readonly entries: readonly (readonly [term: number, payload: string])[];
}

/** A log with the effects that a release has recorded for it. */
export interface RecordedLog extends Log {
  /** For each entry, the digest of the state after it, and a hash of its results. */
  readonly effects: readonly string[];
}

const configuration = {
  voters: ["n1"],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
};

export function importFrom(root: string, path: string) {
  return import(pathToFileURL(join(root, path)).href);
}

/** Returns an empty state machine for a log. `root` is the folder of a release or this version. */
export async function machineFor(root: string, { kind, shard }: Log): Promise<StateMachine> {
  const [path, name] = harnesses[kind];
  const harness = await (await importFrom(root, path))[name].create({ shard });
  return harness.machine;
}

/** Applies the entries of a log one at a time, and yields their effects. */
export function* effectsOf(machine: StateMachine, { entries }: Log): Generator<string> {
  for (const [at, [term, text]] of entries.entries()) {
    const type = text === "" ? "noop" : "command";
    const entry = { index: at + 1, term, type, payload: Buffer.from(text, "hex") } as Entry;
    const results = machine.apply(entry, configuration).map((result) => result.encode());
    const answers = results.map((bytes) => Buffer.from(bytes).toString("hex")).join();
    yield `${machine.digest} ${hash("sha256", answers).slice(0, 4)}`;
  }
}
