import { bytesType, ttlMsMax, type ImportItem } from "../../formats/items.ts";
import type { EtcdGateway } from "./gateway.ts";
import { EtcdSnapshot } from "./snapshot.ts";

/** A running etcd as the source of native keys. Each pass reads the same revision. */
export class EtcdSource {
  readonly name: string;
  /** The size is not known, so the progress has no end. */
  readonly bytes = null;
  readonly readBytes = 0;
  readonly #gateway: EtcdGateway;
  #snapshot: EtcdSnapshot | null = null;

  constructor(gateway: EtcdGateway) {
    this.name = gateway.name;
    this.#gateway = gateway;
  }

  /**
   * Yields all keys. The remaining time of a lease becomes the time to live of its keys.
   *
   * @param mayBeOld whether etcd may have changed at the end
   */
  async *items(mayBeOld: boolean): AsyncGenerator<ImportItem> {
    const snapshot = (this.#snapshot ??= await EtcdSnapshot.take(this.#gateway));
    for await (const keys of snapshot.pages()) {
      const leases = await snapshot.leases(keys.map(({ lease }) => lease));
      for (const { key, value, lease } of keys) {
        const leftMs = Math.min(ttlMsMax, 1000 * (leases.get(lease)?.remainingSeconds ?? 0));
        const ttlMs = lease === 0n ? null : leftMs;
        yield {
          key: Buffer.from(key),
          value: Buffer.from(value),
          contentType: bytesType,
          ttlMs,
          line: 0,
        };
      }
    }
    if (!mayBeOld) {
      await snapshot.checkIsLatest();
    }
  }
}
