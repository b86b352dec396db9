import {
  accessSync,
  constants,
  existsSync,
  lstatSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  statSync,
} from "node:fs";
import { dirname, join, resolve } from "node:path";
import { codeOf } from "../../../cluster/errors.ts";
import { StoreFailure, type StoreFailureCode } from "../../../storage/disk/failure.ts";
import type { Config } from "../../base/config/config.ts";
import { labelOf, WrongSetting } from "../../base/config/paths.ts";
import type { Log } from "../../base/runtime/log.ts";
import { MembershipRefusal } from "../membership/refusal.ts";
import { isUnmounted } from "./mounts.ts";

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
/** Directories that are empty on a new system. */
const emptyByDefault = ["/srv", "/opt", "/mnt", "/media", "/home"];

/** A failure whose message says everything, so that the log omits its stack. */
class StartFailure extends Error {}

/** Returns whether the next start would fail in the same way. In doubt, it returns false. */
export function isLasting(error: unknown, config: Config): boolean {
  if (error instanceof StoreFailure) {
    return lastingCodes.includes(error.code) && !awaitsMount(config.data);
  }
  if (error instanceof WrongSetting) {
    const { tlsDir, httpTlsDir, clusterSecretFile, bootstrapTokenFile, backupKeyFile } = config;
    const paths = [tlsDir, httpTlsDir, clusterSecretFile, bootstrapTokenFile, backupKeyFile];
    const isLate = [...paths, config.auditLog].some((path) => path !== null && isUnmounted(path));
    return !isLate && !error.isPassing;
  }
  // A port below 1024 needs a privilege. Two names of one host pass the check of the settings.
  const { code, port } = listenErrorIn(error) ?? {};
  const isOwn = code === "EADDRINUSE" && listenersAt(port, config).length > 1;
  return error instanceof MembershipRefusal || code === "EACCES" || isOwn;
}

/** Returns whether the remedy for an error may be to move the files of this node aside. */
export function mayAdviseMove(error: unknown): boolean {
  return error instanceof StoreFailure
    ? error.code === "corrupt" || error.code === "other_format"
    : error instanceof MembershipRefusal && error.code !== "other";
}

/** Adds to a failure of the start the setting or the file that has caused it. */
export function explained(error: unknown, config: Config): unknown {
  const listening = listenErrorIn(error);
  if (listening !== null) {
    // The transport wraps the errors of its listener.
    const host = listening === error ? "httpHost" : "peerHost";
    const isOfPort = listening.code === "EACCES" || listening.code === "EADDRINUSE";
    const names = isOfPort ? listenersAt(listening.port, config) : [];
    const labels = (names.length > 0 ? names : [host]).map(labelOf).join(" and ");
    return new StartFailure(labels, { cause: error });
  }
  if (!(error instanceof StoreFailure) || error.code !== "no_permission") {
    return error;
  }
  const data = resolve(config.data);
  const file = forbiddenIn(data, 2);
  return file === null
    ? new StartFailure(labelOf("data"), { cause: error })
    : new StartFailure(
        `${labelOf("data")}: ${file} belongs to ${userOf(lstatSync(file).uid)}, and this user may not use it. ` +
          `If the directory is this node's alone, run: chown -R ${process.getuid?.()}:${process.getgid?.()} ${data}`,
      );
}

function listenErrorIn(error: unknown): (NodeJS.ErrnoException & { port?: number }) | null {
  if (!(error instanceof Error)) {
    return null;
  }
  const isOfListener =
    "syscall" in error && /^(listen|bind|getaddrinfo)$/.test(String(error.syscall));
  return isOfListener ? (error as NodeJS.ErrnoException) : listenErrorIn(error.cause);
}

/** Returns the names of the settings that have a port. */
function listenersAt(port: number | undefined, config: Config): readonly string[] {
  const names = (["httpPort", "httpSharedPort", "peerPort"] as const).filter(
    (name) => config[name] === port,
  );
  return config.etcdListen.some((each) => each.port === port) ? [...names, "etcdListen"] : names;
}

/** Returns a file of another user that this one cannot use, down to a depth, or null. */
function forbiddenIn(path: string, depth: number): string | null {
  try {
    accessSync(path, constants.R_OK | constants.W_OK);
    const names = depth > 0 ? readdirSync(path).filter((name) => name !== "lost+found") : [];
    return names.map((name) => forbiddenIn(join(path, name), depth - 1)).find(Boolean) ?? null;
  } catch (error) {
    const isDenied = codeOf(error) === "EACCES" && existsSync(path);
    return isDenied && statSync(path).uid !== process.getuid?.() ? path : null;
  }
}

/** Returns the name of a user, or its number in the form that sudo accepts. */
function userOf(uid: number): string {
  const users = existsSync("/etc/passwd") ? readFileSync("/etc/passwd", "utf8") : "";
  return new RegExp(`^([^:\\n]+):[^:\\n]*:${uid}:`, "m").exec(users)?.[1] ?? `'#${uid}'`;
}

/**
 * Keeps root from leaving files in the data directory of another user, who could not open it any
 * more. Without a settings file it only warns, because containers may run as root on such a volume.
 */
export function checkOwner({ data, config }: Config, log: Log): void {
  const uid = process.getuid?.() === 0 && existsSync(data) ? statSync(data).uid : 0;
  if (uid !== 0) {
    const text = `${resolve(data)} belongs to ${userOf(uid)}, who cannot use the files that root writes. Start the node with sudo -u ${userOf(uid)}`;
    if (config !== null) {
      throw new WrongSetting(text);
    }
    log.warn({}, text);
  }
}

/**
 * Throws if the data directory would be created in the place of a disk that is not mounted. The
 * cluster would take it for a new disk, and refuse the real one from then on.
 */
export function checkMounts({ data }: Config): void {
  const text = "is on a file system of /etc/fstab that is not mounted";
  if (isUnmounted(data) && !existsSync(join(data, "flotilla.json"))) {
    throw new StartFailure(`${resolve(data)} ${text}. Mount it, or remove its line there`);
  }
  for (let path = resolve(data); !existsSync(path); path = dirname(path)) {
    if (isDangling(path)) {
      const link = `${path} is a link to ${readlinkSync(path)}, which does not exist`;
      throw new StartFailure(`${labelOf("data")}: ${link}. Mount its disk, or create it`);
    }
  }
}

function isDangling(path: string): boolean {
  try {
    return lstatSync(path).isSymbolicLink() && !statSync(path, { throwIfNoEntry: false });
  } catch {
    return false;
  }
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
