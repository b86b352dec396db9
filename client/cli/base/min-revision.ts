import { minRevisionMax } from "../../../cluster/jumps.ts";
import { UsageError, type Input } from "./input.ts";

/** Returns the value of `--min-revision`, if it is given. */
export function minRevisionOf(input: Input): number | undefined {
  const revision = input.count("minRevision", 0);
  if (revision > minRevisionMax) {
    throw new UsageError(`--min-revision must be at most ${minRevisionMax}`);
  }
  return revision > 0 ? revision : undefined;
}
