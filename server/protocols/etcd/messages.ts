import { fileURLToPath } from "node:url";
import protobuf from "protobufjs";

const protoFiles = ["etcd", "etcd-lock", "etcd-election", "health"].map((name) =>
  fileURLToPath(new URL(`../../../proto/${name}.proto`, import.meta.url)),
);

/** The services and messages of the ports. Fields have the names that the files in proto/ give. */
export const schema: protobuf.NamespaceBase = new protobuf.Root()
  .loadSync(protoFiles, { keepCase: true })
  .resolveAll();

/** The version of etcd whose behaviour clients may rely on. kubeadm accepts no older one. */
export const etcdVersion = "3.5.24";

/** The default size of a request. Fragments and the limits of both wires derive from it. */
export const requestBytesMax = 1536 * 1024;

/** A number of 64 bits, as protobufjs decodes it. */
export interface Int64 {
  readonly low: number;
  readonly high: number;
}

/** A decoded `bytes` field. An absent one is an empty array. */
export type Bytes = Uint8Array | readonly never[];

/** The fields that select keys. */
export interface KeysMessage {
  readonly key: Bytes;
  readonly range_end: Bytes;
}

/** The header of an answer. The answers within a transaction have only the revision. */
export interface ResponseHeader {
  readonly cluster_id?: Int64;
  readonly member_id?: Int64;
  readonly revision: number;
  readonly raft_term?: number;
}

const noBytes = Buffer.alloc(0);

/** Returns the content of a `bytes` field. */
export function bytesOf(field: Bytes): Uint8Array {
  return field instanceof Uint8Array ? field : noBytes;
}

/** Converts a signed number. One beyond the safe integers becomes the nearest of them. */
export function numberOf({ low, high }: Int64): number {
  const value = (high | 0) * 2 ** 32 + (low >>> 0);
  return Math.max(Number.MIN_SAFE_INTEGER, Math.min(Number.MAX_SAFE_INTEGER, value));
}

/** Converts a signed number exactly. */
export function bigintOf({ low, high }: Int64): bigint {
  return low === 0 && high === 0 ? 0n : (BigInt(high | 0) << 32n) | BigInt(low >>> 0);
}

/** Returns a number in the form that protobufjs encodes. */
export function int64Of(value: bigint): Int64 {
  return { low: Number(BigInt.asIntN(32, value)), high: Number(BigInt.asIntN(32, value >> 32n)) };
}
