import { existsSync, readdirSync, readFileSync, realpathSync } from "node:fs";
import { basename, dirname, join, resolve } from "node:path";
import { parseTarget } from "../../../storage/backup/open-target.ts";
import { StoreFailure, type StoreFailureCode } from "../../../storage/disk/failure.ts";
import type { Config } from "../../base/config/config.ts";
import type { Log } from "../../base/runtime/log.ts";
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

/**
 * Throws if the data directory would be created in the place of a disk that is not mounted. The
 * cluster would take it for a new disk, and refuse the real one from then on.
 */
export function checkMounts({ data, backupTarget }: Config, log: Log): void {
  const text = "is on a file system of /etc/fstab that is not mounted";
  if (isUnmounted(data) && !existsSync(join(data, "flotilla.json"))) {
    throw new Error(`${resolve(data)} ${text}. Mount it, or remove its line there`);
  }
  if (backupTarget !== null && parseTarget(backupTarget) === null && isUnmounted(backupTarget)) {
    log.warn({ backups: resolve(backupTarget) }, `the backup target ${text}`);
  }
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
  const [present, real] = [mountPointsIn(mounted), realPathOf(resolve(path))];
  return mountPointsIn(planned)
    .filter((point) => !present.includes(point))
    .map(realPathOf)
    .some((point) => `${real}/`.startsWith(`${point}/`) && !present.includes(point));
}

/** Follows the symbolic links in an absolute path, whose end need not exist. */
function realPathOf(path: string): string {
  try {
    return realpathSync(path);
  } catch {
    return path === dirname(path) ? path : join(realPathOf(dirname(path)), basename(path));
  }
}

function mountPointsIn(table: string): readonly string[] {
  try {
    const rows = readFileSync(table, "utf8").matchAll(/^[ \t]*[^#\s]\S*[ \t]+(\/\S*)/gm);
    return [...rows].map(([, point = ""]) => resolve(point.replaceAll("\\040", " ")));
  } catch {
    return [];
  }
}
