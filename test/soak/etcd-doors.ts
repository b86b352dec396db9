import { Etcd3, type IKeyValue, type IRequestOp } from "etcd3";
import type { KvOutput, KvRecord } from "../checkers/kv-model.ts";
import type { Prng } from "../support/prng.ts";
import type { Door, Doors, KvWrite } from "../workload/door.ts";
import type { Ending } from "../workload/history.ts";
import { adminToken } from "./access.ts";

/** The requests for the work `register` and `ttl`. A namespace has no other work. */
type KeyDoor = Pick<Door, "read" | "write" | "writeMortal" | "writeMember">;

/** Sends each request once. By default the library repeats it, which can apply a write twice. */
const once = { execute: (run: () => unknown) => run() } as never;
/**
 * Errors of a node that is away, has no leader or has a full disk, and of a lease that has ended
 * before its use.
 */
const expectedErrors =
  /UNAVAILABLE|DEADLINE_EXCEEDED|CANCELLED|RST_STREAM|database space exceeded|lease not found/;

/** Sends the requests of a client to a namespace, in the gRPC protocol of etcd. */
export class EtcdDoors implements Doors {
  readonly #clients: readonly Etcd3[];
  readonly #random: Prng;
  readonly #onSurprise: (what: string) => void;

  constructor(
    urls: readonly string[],
    timeoutMs: number,
    random: Prng,
    onSurprise: (what: string) => void,
  ) {
    const options = {
      auth: { username: "admin", password: adminToken },
      faultHandling: { host: () => once, global: once },
      defaultCallOptions: () => ({ deadline: Date.now() + timeoutMs }),
    };
    this.#clients = urls.map((hosts) => new Etcd3({ hosts, ...options }));
    this.#random = random;
    this.#onSurprise = onSurprise;
  }

  async ask<T>(writes: boolean, run: (door: Door) => Promise<T>): Promise<Ending<T>> {
    try {
      return { type: "done", value: await run(doorOf(this.#random.pick(this.#clients)) as Door) };
    } catch (error) {
      const reason = String(error);
      if (!expectedErrors.test(reason)) {
        this.#onSurprise(`a client of etcd got ${reason}`);
      }
      return { type: writes && !reason.includes("ECONNREFUSED") ? "unknown" : "failed", reason };
    }
  }

  close(): void {
    this.#clients.forEach((client) => client.close());
  }
}

function doorOf(client: Etcd3): KeyDoor {
  const writeLeased = async (key: string, ttlMs: number): Promise<void> => {
    const { ID } = await client.leaseClient.leaseGrant({ TTL: Math.ceil(ttlMs / 1000) });
    await client.kv.put({ key: Buffer.from(key), value: Buffer.from("v"), lease: ID });
  };
  return {
    read: async (key) => recordOf((await client.kv.range({ key: Buffer.from(key) })).kvs[0]),
    write: (key, input) => write(client, Buffer.from(key), input),
    writeMortal: writeLeased,
    writeMember: writeLeased,
  };
}

/** Writes in a transaction that first reads the key, to learn its version. */
async function write(client: Etcd3, key: Buffer, input: KvWrite): Promise<KvOutput> {
  if (input.type !== "put" && input.type !== "delete") {
    throw new Error(`etcd has no ${input.type}`);
  }
  const { condition } = input;
  const seen = condition === "absent" ? 0 : condition;
  const read: IRequestOp = { request_range: { key } };
  const change: IRequestOp =
    input.type === "put"
      ? { request_put: { key, value: Buffer.from(input.value) } }
      : { request_delete_range: { key } };
  const { succeeded, header, responses } = await client.kv.txn({
    compare: seen === null ? [] : [{ key, target: "Mod", result: "Equal", mod_revision: seen }],
    success: [read, change],
    failure: [read],
  });
  const before = recordOf(responses[0]?.response_range.kvs[0]);
  const revision = Number(header.revision);
  if (!succeeded) {
    return { type: "condition_failed", current: before };
  }
  const version = (before?.version ?? 0) + 1;
  return input.type === "put"
    ? { type: "written", created: before === null, revision, version, value: null }
    : { type: "deleted", deleted: before !== null, revision };
}

function recordOf(kv: IKeyValue | undefined): KvRecord | null {
  return kv === undefined
    ? null
    : { value: String(kv.value), revision: Number(kv.mod_revision), version: Number(kv.version) };
}
