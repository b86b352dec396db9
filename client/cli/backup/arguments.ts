import { ArchiveRefusal } from "../../../storage/backup/targets/backup-error.ts";
import { readKeyFile, type BackupKey } from "../../../storage/backup/files/encryption.ts";
import { listFolder, type ShowTarget } from "../../../storage/backup/hints.ts";
import { shellWord } from "../../../cluster/diagnosis/shell-word.ts";
import { mistakeIn, openTarget } from "../../../storage/backup/targets/open-target.ts";
import { type Backup, readBackup } from "../../../storage/backup/read.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import { checkedPath } from "../base/descriptors.ts";
import { exitCodes, refusal } from "../base/failure.ts";
import { UsageError, type Input } from "../base/input.ts";
import { note } from "../base/output.ts";

const keyVariable = "FLOTILLA_BACKUP_KEY_FILE";

/** Returns the target that the first argument names. One that exists may have an odd name. */
export async function targetOf(input: Input, use: "read" | "write"): Promise<Target> {
  const text = input.argument(0);
  const target = await openTarget(text, note).catch((error: Error) => {
    throw new UsageError(error.message);
  });
  const mistake = mistakeIn(text);
  if (mistake !== null && (use === "write" || (await listFolder(target)) === null)) {
    throw new UsageError(`the target ${mistake}`);
  }
  return target;
}

/** Returns the key file of the environment, which nodes read in the same way, or null. */
function defaultKeyFile(): string | null {
  const path = process.env[keyVariable] ?? "";
  return path === "" || path === "none" ? null : path;
}

/** Returns the key of `--key-file`, or else that of the environment. */
export async function keyOf(input: Input): Promise<BackupKey | null> {
  const path = input.text("keyFile");
  // An unset variable in a script must not turn encryption off.
  if (path === "") {
    throw new UsageError("--key-file needs the path of a file");
  }
  if (path !== undefined) {
    return readKeyFile(checkedPath(path));
  }
  const otherwise = defaultKeyFile();
  return otherwise === null
    ? null
    : readKeyFile(checkedPath(otherwise)).catch((cause: Error) => {
        throw new Error(`${keyVariable}: ${cause.message}`, { cause });
      });
}

/** Resolves to the keys with which a command reads a target. */
export async function keysOf(input: Input): Promise<readonly BackupKey[]> {
  const key = await keyOf(input);
  return key === null ? [] : [key];
}

/** Returns a function that writes the command which reads a backup. */
export function commandFor(verb: "restore" | "verify"): ShowTarget {
  return (target, isEncrypted) => {
    const needsKey = isEncrypted && defaultKeyFile() === null;
    return `flotilla ${verb} ${shellWord(target)}${needsKey ? " --key-file KEY_FILE" : ""}`;
  };
}

/** Opens the backup that the arguments name. With a key, it must be encrypted. */
export async function openBackup(
  input: Input,
  verb: "restore" | "verify",
): Promise<{ readonly target: Target; readonly backup: Backup }> {
  const target = await targetOf(input, "read");
  return {
    target,
    backup: await readBackup(target, { key: await keyOf(input), show: commandFor(verb) }),
  };
}

/** Gives an `ArchiveRefusal` its exit code. Returns any other error as it is. */
export function asExit(error: unknown): unknown {
  return error instanceof ArchiveRefusal
    ? refusal(error.message, error.kind === "ambiguous" ? exitCodes.usage : exitCodes.notFound)
    : error;
}
