import { readManifest } from "./catalog.ts";
import { BackupError, damaged } from "./failure.ts";
import { type Manifest, segmentVersion } from "./manifest.ts";
import type { Target } from "./target.ts";

/** The segments that follow each other without a gap. Each has a folder in that of the chain. */
export interface Chain {
  /** The name of its folder. */
  readonly name: string;
  readonly target: Target;
  /** The beginning of the id of its cluster. */
  readonly cluster: string;
  /** Grows with each chain of a cluster. */
  readonly number: number;
}

/** Number of characters of a cluster's id that the names of folders have. */
export const clusterCharacters = 12;

/** Returns the name of the folder of a chain. */
export function chainName(clusterId: string, number: number): string {
  return `changes-${clusterId.slice(0, clusterCharacters)}-${number}`;
}

/** Returns the chain in a folder of a target, or null if no chain has such a name. */
export function chainIn(parent: Target, name: string): Chain | null {
  const [, cluster, number] = /^changes-([\w-]{1,12})-([1-9]\d{0,8})$/.exec(name) ?? [];
  return cluster === undefined
    ? null
    : { name, target: parent.below(name), cluster, number: Number(number) };
}

/** Returns the chains in a target, those of each cluster in their order. */
export async function listChains(parent: Target, signal?: AbortSignal): Promise<Chain[]> {
  const folders = (await parent.list(signal))?.folders ?? [];
  return folders.flatMap((name) => chainIn(parent, name) ?? []).sort((a, b) => a.number - b.number);
}

/** Returns the numbers of the folders of a chain, in order. The last may lack its manifest. */
export async function listSegments(chain: Chain, signal?: AbortSignal): Promise<number[]> {
  const folders = (await chain.target.list(signal))?.folders ?? [];
  return folders
    .filter((name) => /^\d{9}$/.test(name))
    .map(Number)
    .sort((a, b) => a - b);
}

/** Returns the folder of a segment. */
export function segmentTarget(chain: Chain, number: number): Target {
  return chain.target.below(String(number).padStart(9, "0"));
}

/** Returns the id that a segment must have in this place. */
export function segmentId(chain: string, number: number): string {
  return `${chain}/${number}`;
}

/** Reads the manifest of a segment without a key. Resolves to the error if that is no good. */
export async function segmentManifest(
  chain: Chain,
  number: number,
  signal?: AbortSignal,
): Promise<Manifest | BackupError> {
  try {
    const { manifest } = await readManifest(segmentTarget(chain, number), signal);
    return checkPlace(chain, number, manifest);
  } catch (error) {
    // An outage of the target says nothing about the segment.
    if (!(error instanceof BackupError) || error.code === "target") {
      throw error;
    }
    return namedError(chain, number, error);
  }
}

/** Throws unless the manifest is that of the segment in this place. */
export function checkPlace(chain: Chain, number: number, manifest: Manifest): Manifest {
  const { backup_id: id, version } = manifest;
  if (version !== segmentVersion || id !== segmentId(chain.name, number)) {
    throw damaged(segmentTarget(chain, number).name, `it belongs elsewhere: it is ${id}`);
  }
  return manifest;
}

/** Makes the error of a missing folder name its segment. */
export function namedError(chain: Chain, number: number, error: BackupError): BackupError {
  const { name } = segmentTarget(chain, number);
  return error.code === "missing"
    ? new BackupError("missing", `the segment ${name} is missing`)
    : error;
}
