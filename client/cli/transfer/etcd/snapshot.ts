import type { NamespaceItem } from "../../../../storage/backup/records/namespace-records.ts";
import { listOf, type Document } from "../../../connection/http/wire.ts";
import { AnswerTooLarge, type EtcdGateway } from "./gateway.ts";

/** A key of etcd, with its revisions. */
export type EtcdKey = Extract<NamespaceItem, { type: "namespace_key" }>;

/** A lease of etcd that has not ended. */
export interface EtcdLease {
  readonly grantedSeconds: number;
  readonly remainingSeconds: number;
}

/** A page grows or shrinks until it has about this size. */
const pageBytes = 4 * 1024 * 1024;
const firstPageKeys = 16;
const pageKeysMax = 10_000;
const leasesAtOnce = 16;

/** As a key, the lowest one. As the end of a range, the end of all keys. */
const zero = Buffer.of(0);
const allKeys = { key: zero.toString("base64"), range_end: zero.toString("base64") };

/** The keys of a running etcd at one revision. Leases have no history, and are read live. */
export class EtcdSnapshot {
  readonly revision: number;
  readonly keyCount: number;
  readonly #gateway: EtcdGateway;

  private constructor(gateway: EtcdGateway, counted: Document) {
    this.#gateway = gateway;
    this.revision = Number((counted["header"] as Document)["revision"]);
    this.keyCount = Number(counted["count"] ?? 0);
  }

  /** Fixes the present revision. */
  static async take(gateway: EtcdGateway): Promise<EtcdSnapshot> {
    return new EtcdSnapshot(
      gateway,
      await gateway.call("kv/range", { ...allKeys, count_only: true }),
    );
  }

  /** Yields all keys in their order. Throws unless their number is `keyCount`. */
  async *pages(): AsyncGenerator<readonly EtcdKey[]> {
    let [start, limit, count] = [zero, firstPageKeys, 0];
    for (let hasMore = true; hasMore;) {
      const answer = await this.#page(start, limit);
      if (answer === null) {
        limit = Math.ceil(limit / 16);
        continue;
      }
      const keys = listOf(answer["kvs"]).map(keyOf);
      const last = keys.at(-1);
      if (last === undefined) {
        break;
      }
      yield keys;
      count += keys.length;
      const bytes = keys.reduce((sum, { key, value }) => sum + key.length + value.length, 0);
      limit = Math.min(pageKeysMax, 4 * limit, Math.ceil((keys.length * pageBytes) / bytes));
      start = Buffer.concat([last.key, zero]);
      hasMore = answer["more"] === true;
    }
    if (count !== this.keyCount) {
      throw new Error(`${this.#gateway.name} has sent ${count} of its ${this.keyCount} keys`);
    }
  }

  async leaseIds(): Promise<readonly bigint[]> {
    const { leases } = await this.#gateway.call("lease/leases", {});
    return listOf(leases).map((lease) => BigInt(String(lease["ID"])));
  }

  /** Returns those of some leases that have not ended. The id 0 stands for no lease. */
  async leases(ids: readonly bigint[]): Promise<ReadonlyMap<bigint, EtcdLease>> {
    const open = [...new Set(ids)].filter((id) => id !== 0n);
    const found = new Map<bigint, EtcdLease>();
    const read = async (id: bigint): Promise<void> => {
      const answer = await this.#gateway.call("lease/timetolive", { ID: String(id) });
      const grantedSeconds = Number(answer["grantedTTL"] ?? 0);
      // etcd rounds the remaining time down.
      const remainingSeconds = Math.min(grantedSeconds, Number(answer["TTL"] ?? 0) + 1);
      if (remainingSeconds > 0) {
        found.set(id, { grantedSeconds, remainingSeconds });
      }
    };
    while (open.length > 0) {
      await Promise.all(open.splice(-leasesAtOnce).map(read));
    }
    return found;
  }

  /** Throws if etcd has changed since the snapshot. */
  async checkIsLatest(): Promise<void> {
    const { revision } = await EtcdSnapshot.take(this.#gateway);
    if (revision !== this.revision) {
      const lack = `has gone on to revision ${revision}, and the copy would lack the changes after revision ${this.revision}`;
      const advice =
        "stop its writers, or add --partial. The end of a lease is a change, too: wait until the short ones have ended";
      throw new Error(`${this.#gateway.name} ${lack}: ${advice}`);
    }
  }

  /** Resolves to null if the page is too large. */
  async #page(start: Buffer, limit: number): Promise<Document | null> {
    const range = { ...allKeys, key: start.toString("base64") };
    try {
      return await this.#gateway.call("kv/range", { ...range, limit, revision: this.revision });
    } catch (error) {
      if (error instanceof AnswerTooLarge && limit > 1) {
        return null;
      }
      throw error;
    }
  }
}

/** The gateway leaves out empty fields, and writes numbers as text. */
function keyOf(fields: Document): EtcdKey {
  return {
    type: "namespace_key",
    key: Buffer.from(String(fields["key"]), "base64"),
    value: Buffer.from(String(fields["value"] ?? ""), "base64"),
    createRevision: Number(fields["create_revision"]),
    modRevision: Number(fields["mod_revision"]),
    version: Number(fields["version"]),
    lease: BigInt(String(fields["lease"] ?? 0)),
  };
}
