// Loaded with `--import` into the tests of a release; see record-entries.ts. At the end of the
// process, it writes the logs that its state machines have applied to the folder FLOTILLA_LOGS.
import { globSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { importFrom, type Kind, type Log } from "./entries.ts";

/** An entry, and the entries that have led to the state before it. */
interface Step extends Omit<Log, "entries"> {
  readonly before: Step | null;
  readonly entry: Log["entries"][number];
  readonly size: number;
}

const logBytesMax = 400_000;
const totalBytesMax = 40_000_000;
const classes = {
  data: ["kv-state-machine", "KvStateMachine"],
  meta: ["meta-state-machine", "MetaStateMachine"],
  namespace: ["namespace-machine", "NamespaceMachine"],
};

/** The step that has led to each state. A log continues from there after a restart, too. */
const steps = new Map<string, Step>();
const ends = new Set<Step>();
let totalBytes = 0;

function collect(kind: Kind, prototype): void {
  const { apply } = prototype;
  prototype.apply = function (entry, configuration) {
    const { shard } = this;
    const before = steps.get(`${shard} ${entry.index - 1} ${this.digest}`) ?? null;
    const results = apply.call(this, entry, configuration);
    const state = `${shard} ${entry.index} ${this.digest}`;
    const size = (before?.size ?? 0) + entry.payload.length + 20;
    const fits = size < logBytesMax && totalBytes < totalBytesMax;
    if (fits && (before !== null || entry.index === 1) && !steps.has(state)) {
      const text = entry.type === "command" ? Buffer.from(entry.payload).toString("hex") : "";
      const step = { kind, shard, before, entry: [entry.term, text], size } as const;
      totalBytes += ends.delete(before) ? entry.payload.length : size;
      steps.set(state, step);
      ends.add(step);
    }
    return results;
  };
}

for (const [kind, [file, name]] of Object.entries(classes)) {
  for (const path of globSync(`storage/*/${file}.ts`)) {
    collect(kind as Kind, (await importFrom(process.cwd(), path))[name].prototype);
  }
}

process.on("exit", () => {
  const logs = [...ends].map((end): Log => {
    const entries = [];
    for (let step: Step | null = end; step !== null; step = step.before) {
      entries.push(step.entry);
    }
    return { kind: end.kind, shard: end.shard, entries: entries.reverse() };
  });
  writeFileSync(
    join(process.env["FLOTILLA_LOGS"] ?? "", `${process.pid}.json`),
    JSON.stringify(logs),
  );
});
