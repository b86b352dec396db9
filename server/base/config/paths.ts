import { existsSync, statSync } from "node:fs";
import { join } from "node:path";
import { codeOf } from "../../../cluster/errors.ts";
import { mistakeIn } from "../../../storage/backup/targets/open-target.ts";
import { flagOf, variableOf } from "./setting-kinds.ts";

/** The files that a node reads only at its start. */
export const startFiles = ["clusterSecretFile", "bootstrapTokenFile", "backupKeyFile"] as const;

/** Returns why a text is probably not meant as a path, as the end of a sentence, or null. */
export function mistakeInPath(text: string): string | null {
  if (/^[a-z][a-z0-9+.-]+:\//i.test(text)) {
    return "is an address, but must be a path on this machine";
  }
  // The advice to use S3 holds only for backups.
  return mistakeIn(text)?.replace(/\. [^.]*(\.\/.*)?s3:\/\/.*/, "") ?? null;
}

/**
 * Returns whether the node may create each of its paths, and the error if not. A data directory or
 * a file that exists is used whatever its name is.
 */
export function pathRules(settings: {
  readonly data: string;
  readonly auditLog: string | null;
}): readonly (readonly [holds: boolean, otherwise: string])[] {
  const rule = (setting: string, path: string, proof: string) => {
    const mistake = mistakeInPath(path);
    return [mistake === null || existsSync(proof), `${setting} ${mistake}`] as const;
  };
  const { data, auditLog } = settings;
  return [
    rule("--data (FLOTILLA_DATA)", data, join(data, "flotilla.json")),
    ...(auditLog === null || auditLog === "-"
      ? []
      : [rule("--audit-log (FLOTILLA_AUDIT_LOG)", auditLog, auditLog)]),
  ];
}

/** Returns whether a path may be readable only once, as a pipe is. */
export function isStream(path: string): boolean {
  return /^\/(dev\/(std|fd\/)|proc\/)/.test(path) || (existsSync(path) && !isStored(path));
}

function isStored(path: string): boolean {
  const entry = statSync(path);
  return entry.isFile() || entry.isDirectory();
}

/** Thrown at the start if a setting names something that cannot be used. */
export class WrongSetting extends Error {
  /** Whether the system has failed in a way that says nothing about the setting's file. */
  isPassing = false;
}

const passingCodes = ["EIO", "EMFILE", "ENFILE", "ENOMEM", "ESTALE", "ETIMEDOUT", "ENOTCONN"];

function hasPassingCode(error: unknown): boolean {
  const isPassing = passingCodes.includes(codeOf(error));
  return isPassing || (error instanceof Error && hasPassingCode(error.cause));
}

/** Returns the flag and the variable of a setting, for messages. */
export function labelOf(name: string): string {
  return `--${flagOf(name)} (${variableOf(name)})`;
}

/** Returns a function that throws an error again, as the fault of a setting. */
export function blame(name: string): (error: Error) => never {
  return (error) => {
    const wrong = new WrongSetting(`${labelOf(name)}: ${error.message}`, { cause: error.cause });
    wrong.isPassing = hasPassingCode(error);
    throw wrong;
  };
}
