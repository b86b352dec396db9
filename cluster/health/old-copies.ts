/** The advice for a shard that has no majority without its old copies. A recovery comes last. */
export const oldCopyAdvice: string =
  "Start the nodes that are down, or start the old copies with their newest directories. " +
  "If you have put all nodes back on purpose, start them once with `--accept-old-copy`. " +
  "Only if the newest directories are lost, run `flotilla recover plan`";

/** Says that these nodes wait as old copies. */
export function startedFromCopies(ids: readonly string[]): string {
  return ids.length === 1
    ? `${ids[0]} has started from an old copy of its data directory`
    : `${ids.join(", ")} have started from old copies of their data directories`;
}
