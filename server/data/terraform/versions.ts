import { Buffer } from "node:buffer";
import { hash } from "node:crypto";
import type { KeyRecord } from "../../../storage/commands/commands.ts";
import type { Call } from "../keyspace/call.ts";
import type { Keyspace } from "../keyspace/keyspace.ts";
import { keysBelow, readKey } from "./key-access.ts";
import { StateCheck } from "./state-check.ts";
import { type StateKeys, versionOfKey } from "./state-keys.ts";

/** Number of versions that stay, with the current one. */
export const versionsKept = 20;

/** The bytes of a state, or their manifest, with the key that they belong to. */
export type StateContent = Pick<KeyRecord, "value" | "large"> & { readonly key: Uint8Array };

/**
 * The description of a version. It is stored as parameters of the key's content type, so that a
 * list reads no states, and exports and backups keep it.
 */
export interface VersionLabel {
  readonly sha256: string;
  readonly sizeBytes: number;
  readonly serial: number | null;
  /** Null if the state was stored without it, as through `/v1/kv`. */
  readonly createdAtMs: number | null;
  /** Identifies the request that has brought this version back, so that it applies once. */
  readonly request: string | null;
}

interface StateVersion extends VersionLabel {
  readonly version: number;
  readonly key: Uint8Array;
}

/** A state with its versions. */
export interface StateHistory {
  /** The revision of the state's key, or 0. */
  readonly revision: number;
  /** The stored versions, the oldest first. */
  readonly versions: readonly StateVersion[];
  readonly next: number;
  /** The current state if the newest version has other bytes. */
  readonly unsaved: StateContent | null;
}

/** Returns the size and the digest of a state. */
export function summaryOf({
  value,
  large,
}: Omit<StateContent, "key">): Pick<VersionLabel, "sha256" | "sizeBytes"> {
  return large === undefined
    ? { sha256: hash("sha256", value), sizeBytes: value.length }
    : { sha256: Buffer.from(large.sha256).toString("hex"), sizeBytes: large.sizeBytes };
}

/** Describes a state that was written without a version. A large one is not read for its serial. */
export function labelOfUnsaved(content: StateContent): VersionLabel {
  const { serial } = new StateCheck().add(content.value);
  return { ...summaryOf(content), serial, createdAtMs: null, request: null };
}

/** Returns the content type of a version's key. */
export function contentTypeOf({
  sha256,
  sizeBytes,
  serial,
  createdAtMs,
  request,
}: VersionLabel): string {
  const all = { sha256, size_bytes: sizeBytes, serial, created_at_ms: createdAtMs, request };
  const given = Object.entries(all).filter(([, value]) => value !== null);
  return ["application/json", ...given.map((pair) => pair.join("="))].join("; ");
}

function labelOf(contentType: string): VersionLabel {
  const text = (name: string) => new RegExp(`; ${name}=(\\w+)`).exec(contentType)?.[1] ?? null;
  const count = (name: string) => (/^\d{1,15}$/.test(text(name) ?? "") ? Number(text(name)) : null);
  return {
    sha256: text("sha256") ?? "",
    sizeBytes: count("size_bytes") ?? 0,
    serial: count("serial"),
    createdAtMs: count("created_at_ms"),
    request: text("request"),
  };
}

/** Reads the history of a state. */
export async function readHistory(
  keyspace: Keyspace,
  keys: StateKeys,
  call: Call,
): Promise<StateHistory> {
  const versions: StateVersion[] = [];
  // A change between the two reads gives the state another revision, so no write relies on it.
  const record = await readKey(keyspace, keys.state, call);
  for await (const { key, record: listed } of keysBelow(keyspace, keys.state, call)) {
    const version = versionOfKey(keys, key);
    if (version !== null) {
      versions.push({ ...labelOf(listed.contentType), version, key });
    }
  }
  const newest = versions.at(-1);
  const isUnsaved = record !== null && summaryOf(record).sha256 !== newest?.sha256;
  const unsaved = isUnsaved ? { key: keys.state, value: record.value, large: record.large } : null;
  const revision = record?.modRevision ?? 0;
  return { revision, versions, next: (newest?.version ?? 0) + 1, unsaved };
}

/** Lists the versions of a state, the newest first. An unsaved state counts as the next. */
export async function listVersions(
  keyspace: Keyspace,
  keys: StateKeys,
  call: Call,
): Promise<readonly (StateVersion & { readonly isCurrent: boolean })[]> {
  const { versions, unsaved, next, revision } = await readHistory(keyspace, keys, call);
  const current = unsaved && { ...labelOfUnsaved(unsaved), version: next, key: keys.state };
  const all = [...(current === null ? [] : [current]), ...versions.toReversed()];
  return all.map((each, at) => ({ ...each, isCurrent: at === 0 && revision !== 0 }));
}
