import {
  bytesOfVersion,
  namespaceLimits,
  wrongSize,
} from "../../../../storage/backup/namespace-records.ts";
import { Exit, exitCodes } from "../../failure.ts";
import { sizeText } from "../../output.ts";
import type { EtcdKey } from "./snapshot.ts";

const mebibyte = 1024 * 1024;

/** Adds up the keys of an etcd, and throws if a namespace could not hold them. */
export class Needs {
  #bytes = 0;
  readonly #keysOfLease = new Map<bigint, number>();

  /** Counts a key. Throws if it is too large, or one too many for its lease. */
  add(key: EtcdKey): void {
    const reason = wrongSize(key);
    if (reason !== null) {
      throw refusal(reason, "Delete that key in etcd");
    }
    this.#bytes += bytesOfVersion(key);
    const count = (this.#keysOfLease.get(key.lease) ?? 0) + 1;
    this.#keysOfLease.set(key.lease, count);
    if (key.lease !== 0n && count > namespaceLimits.touchedKeys) {
      const id = key.lease.toString(16).padStart(16, "0");
      throw refusal(
        `the lease ${id} has more than the ${namespaceLimits.touchedKeys} keys that a namespace accepts for one lease`,
        `Spread its keys over more leases, or delete them with \`etcdctl lease revoke ${id}\``,
      );
    }
  }

  /** Throws if a namespace cannot have so many leases. */
  checkLeases(count: number): void {
    if (count > namespaceLimits.leases) {
      const reason = `etcd has ${count} leases, and a namespace accepts ${namespaceLimits.leases}`;
      throw refusal(reason, "Revoke some, or wait until they end");
    }
  }

  /** Throws unless all keys fit into the quota. The advice leaves as much room for history. */
  checkQuota(name: string, quotaBytes: number): void {
    if (this.#bytes > quotaBytes) {
      const quota = `${Math.ceil((2 * this.#bytes) / mebibyte)}MiB`;
      throw refusal(
        `the keys need ${sizeText(this.#bytes)}, and the namespace ${name} has a quota of ${sizeText(quotaBytes)}`,
        `Raise it with \`flotilla namespace create ${name} --quota ${quota}\``,
      );
    }
  }
}

function refusal(reason: string, remedy: string): Exit {
  return new Exit(exitCodes.error, `${reason}\n${remedy}, and run the same command again.`);
}
