import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { StoreFailure, type StoreFailureCode } from "../../../storage/disk/failure.ts";
import type { Config } from "../../base/config/config.ts";
import { MembershipRefusal, WrongSetting } from "../membership/refusal.ts";

/** Failures of a data directory that stay until an operator acts. */
const lastingCodes: readonly StoreFailureCode[] = [
  "wrong_node",
  "wrong_cluster",
  "foreign",
  "other_format",
  "corrupt",
  "no_permission",
  // systemd makes most paths read-only for a hardened service.
  "read_only",
];
/** Errors of the system that say nothing about the file that could not be read. */
const passingErrors = /\b(EIO|EMFILE|ENFILE|ENOMEM|ESTALE|ETIMEDOUT|ENOTCONN)\b/;
/** Directories that are empty on a new system. */
const emptyByDefault = ["/srv", "/opt", "/mnt", "/media", "/home"];

/** Returns whether the next start would fail in the same way. In doubt, it returns false. */
export function isLasting(error: unknown, config: Config): boolean {
  if (error instanceof StoreFailure) {
    return lastingCodes.includes(error.code) && !awaitsMount(config.data);
  }
  if (error instanceof WrongSetting) {
    const { tlsDir, httpTlsDir, clusterSecretFile, bootstrapTokenFile, backupKeyFile } = config;
    const paths = [tlsDir, httpTlsDir, clusterSecretFile, bootstrapTokenFile, backupKeyFile];
    const isLate = [...paths, config.auditLog].some((path) => path !== null && isUnmounted(path));
    return !isLate && !passingErrors.test(messagesOf(error));
  }
  // A port below 1024 needs a privilege.
  return error instanceof MembershipRefusal || /\blisten EACCES\b/.test(messagesOf(error));
}

function messagesOf(error: unknown): string {
  return error instanceof Error ? `${error.message} ${messagesOf(error.cause)}` : "";
}

/** Returns whether a directory seems to be on a file system that is not mounted yet. */
function awaitsMount(directory: string): boolean {
  const path = resolve(directory);
  let existing = path;
  while (!existsSync(existing) && existing !== dirname(existing)) {
    existing = dirname(existing);
  }
  // A mount point is an empty directory.
  const isBelowEmpty = existing !== path && !emptyByDefault.includes(existing) && isEmpty(existing);
  return isBelowEmpty || isUnmounted(path);
}

function isEmpty(directory: string): boolean {
  try {
    return readdirSync(directory).length === 0;
  } catch {
    return false;
  }
}

/** Returns whether a path belongs to a file system of `planned` that `mounted` lacks. */
export function isUnmounted(
  path: string,
  planned = "/etc/fstab",
  mounted = "/proc/self/mounts",
): boolean {
  const present = mountPointsIn(mounted);
  return mountPointsIn(planned).some(
    (point) => `${resolve(path)}/`.startsWith(`${point}/`) && !present.includes(point),
  );
}

function mountPointsIn(table: string): readonly string[] {
  try {
    const rows = readFileSync(table, "utf8").matchAll(/^[ \t]*[^#\s]\S*[ \t]+(\/\S*)/gm);
    return [...rows].map(([, point = ""]) => resolve(point.replaceAll("\\040", " ")));
  } catch {
    return [];
  }
}
