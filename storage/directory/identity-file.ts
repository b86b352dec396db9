import { link, open, readFile, rename, unlink } from "node:fs/promises";
import { join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import {
  type FeatureLevel,
  firstFeatureLevel,
  newestFeatureLevel,
} from "../../cluster/feature-level.ts";
import type { FoundingProposal } from "../../cluster/multiraft/interfaces/transport.ts";
import { isNodeId, type NodeId, NodeId as makeNodeId } from "../../cluster/types.ts";
import { crc32c } from "../disk/checksum.ts";
import { syncDirectory } from "../disk/durable-file.ts";
import { rejoinAdvice, StoreFailure, storeFailure } from "../disk/failure.ts";

/**
 * The identity of a data directory. It is in a small text file outside of the database, so that the
 * loss of the database is noticed.
 */
export interface Identity extends Membership {
  readonly nodeId: NodeId;
  /** Random id of this directory. A node whose directory was deleted gets a new id. */
  readonly instanceId: string;
  /** Number that grows each time that this directory is opened. */
  readonly incarnation: number;
}

/** The data about the cluster that a directory records. */
export interface Membership {
  /**
   * Null until the node belongs to a cluster. A founding node sets it only after its first replicas
   * are durable. So once it is set, the node never creates a voter with an empty log.
   */
  readonly clusterId: string | null;
  /** Instance ids of the founding nodes. Empty before the cluster exists. */
  readonly founders: ReadonlyMap<NodeId, string>;
  /**
   * The proposal for the first cluster map that this node has accepted. A proposal that it accepts
   * later replaces this one. Null once the new cluster works.
   */
  readonly accepted: FoundingProposal | null;
  /** Epoch of a cluster map that had this instance when it joined. 0 for founding nodes. */
  readonly admittedEpoch: number;
  /** The highest feature level that the cluster has had while this directory was in use. */
  readonly featureLevel: FeatureLevel;
  /** The shards whose rows were found to be wrong, each with its difference to the digest. */
  readonly wrongRows?: Readonly<Record<number, string>> | undefined;
}

/** Membership of a new directory. */
export const noMembership: Membership = {
  clusterId: null,
  founders: new Map(),
  accepted: null,
  admittedEpoch: 0,
  featureLevel: firstFeatureLevel,
};

/** The identity as it is stored in the file. */
export interface StoredIdentity extends Identity {
  /**
   * Whether the store of a new directory has been created completely. Until then, the node has sent
   * no votes or acknowledgements to other nodes, so the store can be created again.
   */
  readonly isComplete: boolean;
  /** Set if the file has format 2 or 3, in which `store/` also has the log. */
  readonly isOldFormat?: boolean;
}

/**
 * Formats of a data directory: of its identity, keys and records. Directories of the older formats
 * are migrated when they are opened. A new feature level needs no new format.
 */
const oldestFormat = 2;
const currentFormat = 4;

const fileName = "flotilla.json";

/**
 * Reads the identity. Returns null if there is none. Throws a StoreFailure: `other_format`,
 * `corrupt`, or an error of the file system.
 */
export async function readIdentity(directory: string): Promise<StoredIdentity | null> {
  const path = join(directory, fileName);
  let text: string;
  try {
    text = await readFile(path, "utf8");
  } catch (error) {
    if (codeOf(error) === "ENOENT") {
      return null;
    }
    throw storeFailure(`reading ${path}`, error);
  }
  return parse(path, text);
}

/**
 * Replaces the identity durably, in the current format. After a crash, the file has either its old
 * or its new content.
 */
export async function writeIdentity(directory: string, identity: StoredIdentity): Promise<void> {
  // The directory is locked, so no other process writes a draft. If a crash has left a draft
  // behind, it is overwritten.
  await publish(directory, identity, "new", rename);
}

/**
 * Writes the identity of a new directory durably. If another process has written an identity in the
 * meantime, keeps that identity.
 */
export async function createIdentity(directory: string, identity: StoredIdentity): Promise<void> {
  await publish(directory, identity, `${process.pid}.new`, async (from, to) => {
    await link(from, to).catch((error: unknown) => {
      if (codeOf(error) !== "EEXIST") {
        throw error;
      }
    });
    await unlink(from);
  });
}

async function publish(
  directory: string,
  identity: StoredIdentity,
  draftSuffix: string,
  move: (from: string, to: string) => Promise<void>,
): Promise<void> {
  const path = join(directory, fileName);
  const draft = `${path}.${draftSuffix}`;
  const fields = {
    format: currentFormat,
    featureLevel: identity.featureLevel,
    isComplete: identity.isComplete,
    nodeId: identity.nodeId,
    instanceId: identity.instanceId,
    clusterId: identity.clusterId,
    founders: Object.fromEntries(identity.founders),
    incarnation: identity.incarnation,
    // Usually these fields are left out.
    ...(identity.accepted === null ? {} : { accepted: writeProposal(identity.accepted) }),
    ...(identity.admittedEpoch === 0 ? {} : { admittedEpoch: identity.admittedEpoch }),
    ...(identity.wrongRows === undefined ? {} : { wrongRows: identity.wrongRows }),
  };
  const text = JSON.stringify({ ...fields, checksum: checksumOf(fields) }, null, 2);
  try {
    const file = await open(draft, "w");
    try {
      await file.writeFile(`${text}\n`);
      await file.sync();
    } finally {
      await file.close();
    }
    await move(draft, path);
    await syncDirectory(directory);
  } catch (error) {
    throw storeFailure(`writing ${path}`, error);
  }
}

function parse(path: string, text: string): StoredIdentity {
  const damaged = (why: string): StoreFailure =>
    new StoreFailure("corrupt", `${path} is damaged (${why}): ${rejoinAdvice}`);
  let content: unknown;
  try {
    content = JSON.parse(text);
  } catch {
    throw damaged("it is not JSON");
  }
  if (typeof content !== "object" || content === null || !("format" in content)) {
    throw damaged("it has no format");
  }
  const { format } = content;
  if (typeof format === "number" && (format < oldestFormat || format > currentFormat)) {
    throw otherFormat(path, `format ${format}`, `formats ${oldestFormat} to ${currentFormat}`);
  }
  const { checksum, ...fields } = content as Record<string, unknown>;
  if (checksum !== checksumOf(fields)) {
    throw damaged("its checksum is wrong");
  }
  const identity = fieldsOf(fields);
  if (identity === null) {
    throw damaged("a field is missing or malformed");
  }
  if (identity.featureLevel > newestFeatureLevel) {
    const found = identity.featureLevel;
    const known = newestFeatureLevel;
    throw otherFormat(path, `feature level ${found}`, `levels up to ${known}`);
  }
  return format === currentFormat ? identity : { ...identity, isOldFormat: true };
}

function otherFormat(path: string, found: string, known: string): StoreFailure {
  return new StoreFailure(
    "other_format",
    `${path} has ${found}, this release reads ${known}: another release wrote it; ` +
      `start the release that the other nodes run, or ${rejoinAdvice}`,
  );
}

function fieldsOf(fields: Record<string, unknown>): StoredIdentity | null {
  const { isComplete, nodeId, instanceId, clusterId, founders, incarnation } = fields;
  const { accepted, admittedEpoch = 0, featureLevel = firstFeatureLevel } = fields;
  const proposal = accepted === undefined ? null : readProposal(accepted);
  if (
    typeof isComplete !== "boolean" ||
    typeof nodeId !== "string" ||
    !isNodeId(nodeId) ||
    typeof instanceId !== "string" ||
    (typeof clusterId !== "string" && clusterId !== null) ||
    typeof founders !== "object" ||
    founders === null ||
    typeof incarnation !== "number" ||
    typeof admittedEpoch !== "number" ||
    typeof featureLevel !== "number" ||
    proposal === undefined
  ) {
    return null;
  }
  const instances = new Map<NodeId, string>();
  for (const [node, instance] of Object.entries(founders)) {
    if (!isNodeId(node) || typeof instance !== "string") {
      return null;
    }
    instances.set(makeNodeId(node), instance);
  }
  return {
    isComplete,
    nodeId: makeNodeId(nodeId),
    instanceId,
    clusterId,
    founders: instances,
    incarnation,
    accepted: proposal,
    admittedEpoch,
    featureLevel,
    // The checksum of the file vouches for its form.
    ...("wrongRows" in fields && { wrongRows: fields["wrongRows"] as Membership["wrongRows"] }),
  };
}

/** The map is stored as text, so that the file stays readable. */
function writeProposal({ attempt, map }: FoundingProposal): object {
  return { attempt, map: Buffer.from(map).toString() };
}

function readProposal(value: unknown): FoundingProposal | undefined {
  const { attempt, map } = Object(value) as Record<string, unknown>;
  return typeof attempt === "number" && typeof map === "string"
    ? { attempt, map: Buffer.from(map) }
    : undefined;
}

function checksumOf(fields: object): string {
  return crc32c(Buffer.from(JSON.stringify(fields)))
    .toString(16)
    .padStart(8, "0");
}
