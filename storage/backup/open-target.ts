import { DirectoryTarget } from "./directory-target.ts";
import { BackupError } from "./failure.ts";
import type { Target } from "./target.ts";

/** Returns the target for a path. It neither reads nor creates anything, and needs no closing. */
export function openTarget(text: string): Promise<Target> {
  if (text === "" || text === "-" || /^[a-z][a-z0-9+.-]*:\//i.test(text)) {
    return Promise.reject(
      new BackupError("target", `the target must be a directory, not "${text}"`),
    );
  }
  return Promise.resolve(new DirectoryTarget(text));
}
