import { hash } from "node:crypto";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import type { UploadRequest } from "../../../server/data/keyspace/large-values.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { chunkKeyOf } from "../../../storage/commands/large-commands.ts";
import { chunksOf } from "../../../storage/commands/large-manifest.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { bytes, text } from "../node/simulated-door.ts";
import type { Protocol } from "../transactions/steps.ts";

/** The commands of large values, with the put or the decision that commits one. */
export const largeSteps: Protocol<Command> = {
  isStep: (command): command is Command => stepOf(command) !== null,
  needsId: (command) => /^(upload_begin|commit)$/.test(stepOf(command) ?? ""),
};

/** Returns the name of a step of large values, or null for any other command. */
export function stepOf(command: Command): string | null {
  const writes = command.type === "txn_decide" ? command.part.success : [command];
  if (writes.some((each) => each.type === "put" && each.large !== undefined)) {
    return "commit";
  }
  return /^(upload|chunk)_/.test(command.type) ? command.type : null;
}

/** Returns bytes that differ for each name, and from chunk to chunk. */
export function valueOf(name: string, size: number): Buffer {
  return hash("shake128", name, { outputEncoding: "buffer", outputLength: size });
}

/** Returns the request to store a value. `between` runs before each piece. */
export function uploadOf(
  key: string,
  value: Buffer,
  put: Partial<UploadRequest["put"]> = {},
  between: (sentBytes: number) => Promise<unknown> | null = () => null,
): UploadRequest {
  async function* body(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < value.length; at += 23) {
      await between(at);
      yield value.subarray(at, at + 23);
    }
  }
  const plain = { ttlMs: null, condition: null, fence: null, wantPrevious: false };
  return {
    put: { type: "put", key: bytes(key), contentType: "text/plain", ...plain, ...put },
    body: body(),
    announcedBytes: null,
    expectedSha256: () => null,
  };
}

/** The terms of `read`. */
export interface Reading {
  readonly consistency?: "linearizable" | "stale";
  readonly range?: (size: number) => readonly [start: number, end: number];
  /** Runs after each piece. */
  readonly between?: () => Promise<unknown>;
}

/** Reads a range of the present value of a key, small or large. Resolves to null if it has none. */
export async function read(keyspace: Keyspace, call: Call, name: string, terms: Reading = {}) {
  const { consistency: type = "linearizable", range = (size: number) => [0, size] } = terms;
  const key = bytes(name);
  const { record } = (await keyspace.query({ type: "get", key }, { type }, call)).value;
  if (record?.large === undefined) {
    return record && { record, start: 0, end: record.value.length, got: Buffer.from(record.value) };
  }
  const { large } = record;
  const [start = 0, end = 0] = range(large.sizeBytes);
  const pieces: Uint8Array[] = [];
  for await (const piece of keyspace.large.download({ key, large, start, end }, call)) {
    pieces.push(piece);
    await terms.between?.();
  }
  return { record, start, end, got: Buffer.concat(pieces) };
}

/**
 * Resolves to a row of an upload, a chunk that no value needs, or a chunk that is missing, on any
 * running replica. Resolves to null if the replicas have exactly the chunks of these keys.
 */
export async function leftoverOf(cluster: Pick<ScriptedCluster, "nodes">, keys: readonly string[]) {
  const needed = new Map<string, number>();
  for (const { router, replicas } of cluster.nodes) {
    for (const key of keys.map(bytes)) {
      const large = replicas.machine(router.shardOf(key))?.get(key)?.large;
      for (let index = 0; large !== undefined && index < chunksOf(large); index++) {
        const chunkKey = chunkKeyOf({ id: large.id, index });
        needed.set(text(chunkKey), router.shardOf(chunkKey));
      }
    }
  }
  for (const { router, replicas } of cluster.nodes) {
    for (const shard of router.table.shards) {
      const tables = replicas.machine(shard)?.large;
      const [upload] = (await tables?.uploads.list(1)) ?? [];
      if (upload !== undefined) {
        return `shard ${shard} has the upload ${upload.id}, which is ${upload.stage}`;
      }
      const stored = new Set<string>();
      let page = (await tables?.chunks.list(null, 1000)) ?? [];
      for (; page.length > 0; page = (await tables?.chunks.list(page.at(-1) ?? null, 1000)) ?? []) {
        page.forEach((chunk) => stored.add(text(chunkKeyOf(chunk))));
      }
      const stray = [...stored].find((each) => needed.get(each) !== shard);
      const lost = [...needed].find(([each, of]) => tables && of === shard && !stored.has(each));
      if (stray !== undefined || lost !== undefined) {
        const name = (stray ?? lost?.[0] ?? "").slice(1);
        return `shard ${shard} ${stray === undefined ? "lacks" : "has"} the chunk ${name}`;
      }
    }
  }
  return null;
}
