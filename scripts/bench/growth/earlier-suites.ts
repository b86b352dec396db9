import { parseArgs } from "node:util";
import { keyBytes } from "./loads.ts";

/** Options of the earlier suites that `growth` has too, by their names there. */
const sameOptions = new Map([
  ["row-bytes", "value-bytes"],
  ...["value-bytes", "budget-mib", "shards", "seconds", "warmup", "out"].map(
    (name) => [name, name] as const,
  ),
]);
const sizeOptions = ["gigabytes", "small-mb", "big-mb"];

/** Returns whether `growth` runs in place of the suite with this name. */
export function isEarlierSuite(name: string): boolean {
  return name === "volume" || name === "large-store";
}

/** Translates the arguments of an earlier suite into those of `growth`, with a note. */
export function asGrowth(
  suite: string,
  given: readonly string[],
): { readonly args: readonly string[]; readonly note: string } {
  // Without this, a separate value would become a positional argument, which is dropped.
  const names = [...sameOptions.keys(), ...sizeOptions];
  const options = Object.fromEntries(names.map((name) => [name, { type: "string" } as const]));
  const { values } = parseArgs({ args: [...given], options, strict: false });
  const isVolume = suite === "volume";
  const args = isVolume ? ["--no-etcd"] : ["--no-etcd", "--nodes=1"];
  const settings = new Map([["value-bytes", isVolume ? "4096" : "128"]]);
  const ignored: string[] = [];
  for (const [name, value] of Object.entries(values)) {
    const newName = sameOptions.get(name);
    if (newName !== undefined) {
      settings.set(newName, String(value));
    } else if (!sizeOptions.includes(name) && name !== "no-etcd") {
      ignored.push(`--${name}`);
    }
  }
  const megabytes = isVolume
    ? [values["small-mb"] ?? 500, values["big-mb"] ?? 5000].map(Number)
    : String(values["gigabytes"] ?? "1,3,6")
        .split(",")
        .map((size) => 1000 * Number(size));
  const pairBytes = keyBytes + Number(settings.get("value-bytes"));
  settings.set("keys", megabytes.map((size) => Math.ceil((size * 1e6) / pairBytes)).join());
  args.push(...[...settings].map(([name, value]) => `--${name}=${value}`));
  const notes = [
    `The suite growth has replaced ${suite}. This runs: --suite growth ${args.join(" ")}`,
    ...(isVolume ? ["The suite catch-up measures a node that has missed writes."] : []),
    ...(ignored.length > 0 ? [`These options have no effect: ${ignored.join(", ")}`] : []),
  ];
  return { args, note: notes.join("\n") };
}
