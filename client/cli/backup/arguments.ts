import { readKeyFile, type BackupKey } from "../../../storage/backup/encryption.ts";
import { openTarget } from "../../../storage/backup/open-target.ts";
import type { Target } from "../../../storage/backup/target.ts";
import { UsageError, type Input } from "../input.ts";
import { note } from "../output.ts";

/** Returns the target that the first argument names, and the key of `--key-file`. */
export async function targetAndKey(
  input: Input,
): Promise<{ readonly target: Target; readonly key: BackupKey | null }> {
  const path = input.text("keyFile");
  // An unset variable in a script must not turn encryption off.
  if (path === "") {
    throw new UsageError("--key-file needs the path of a file");
  }
  const target = await openTarget(input.argument(0), note).catch((error: Error) => {
    throw new UsageError(error.message);
  });
  return { target, key: path === undefined ? null : await readKeyFile(path) };
}
