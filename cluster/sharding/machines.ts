import { type FeatureLevel, hasFeature } from "../feature-level.ts";
import type { NodeRecord } from "./cluster-map.ts";

/** Returns whether `name` can be the name of a machine. Kubernetes allows 253 characters. */
export function isMachineName(name: string): boolean {
  return /^[A-Za-z0-9._-]{1,253}$/.test(name);
}

/** Returns the machine of a node. A node that names none is on a machine with its id as name. */
export function machineOf({ id, machine }: Pick<NodeRecord, "id" | "machine">): string {
  return machine ?? id;
}

/**
 * Returns the record of a node on `machine`, as a map of this feature level stores it. The record
 * omits the default, and omits every machine while older releases may read the map.
 */
export function onMachine<T extends Pick<NodeRecord, "id" | "machine">>(
  node: T,
  machine: string | undefined,
  level: FeatureLevel,
): Omit<T, "machine"> & Pick<NodeRecord, "machine"> {
  const { machine: _, ...rest } = node;
  const isStored = machine !== undefined && machine !== node.id && hasFeature(level, "machines");
  return isStored ? { ...rest, machine } : rest;
}
