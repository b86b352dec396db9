import { counted } from "../../../../cluster/plural.ts";
import { namespaceDefaults } from "../../../../cluster/sharding/namespaces.ts";
import {
  bytesOfVersion,
  namespaceLimits,
  wrongSize,
} from "../../../../storage/backup/records/namespace-records.ts";
import { NamespaceAdmin } from "../../../calls/admin/namespaces.ts";
import type { Caller } from "../../../connection/caller.ts";
import { Exit, exitCodes } from "../../base/failure.ts";
import type { Input } from "../../base/input.ts";
import { formatOf, note, printJson, sizeText } from "../../base/output.ts";
import { startProgress } from "../../base/progress.ts";
import { NamespaceSender } from "../../restore/namespace-sender.ts";
import type { EtcdGateway } from "./gateway.ts";
import { EtcdSnapshot, type EtcdKey } from "./snapshot.ts";

/**
 * Copies a running etcd into a namespace, with its revisions and leases. It runs once. A first pass
 * checks that everything fits, so that a refusal leaves nothing behind.
 */
export class NamespaceImport {
  readonly #input: Input;
  readonly #caller: Caller;
  readonly #gateway: EtcdGateway;
  readonly #name: string;
  readonly #counts = { stored: 0, expired: 0, leases: 0 };
  /** The time to live of each lease that was looked up. Null if it had ended. */
  readonly #leases = new Map<bigint, number | null>();
  /** Null until the keys are checked. */
  #sender: NamespaceSender | null = null;
  #revision = 0;

  constructor(input: Input, caller: Caller, gateway: EtcdGateway, name: string) {
    this.#input = input;
    this.#caller = caller;
    this.#gateway = gateway;
    this.#name = name;
  }

  async run(isDry: boolean): Promise<void> {
    const snapshot = await EtcdSnapshot.take(this.#gateway);
    const { revision, keyCount: keys } = snapshot;
    this.#revision = revision;
    const sender = new NamespaceSender(this.#caller, {
      type: "namespace",
      name: this.#name,
      // A quota of 0 leaves the settings as they are.
      quotaBytes: 0,
      historyMs: 0,
      revision,
      keys,
    });
    await sender.check();
    await this.#check(snapshot);
    if (isDry) {
      return;
    }
    await this.#checkIsLatest(snapshot);
    this.#sender = sender;
    await this.#copy(snapshot, sender);
    await this.#checkIsLatest(snapshot);
    await sender.end(revision);
  }

  report(isDry: boolean): void {
    const { stored, expired, leases } = this.#counts;
    const [namespace, revision] = [this.#name, this.#revision];
    if (formatOf(this.#input) === "json") {
      printJson({ namespace, etcd_revision: revision, ...this.#counts, dry_run: isDry });
      return;
    }
    const what = `${counted(stored, "key")} and ${counted(leases, "lease")}`;
    const skipped = expired > 0 ? `, ${expired} skipped (expired)` : "";
    const verb = isDry ? "would be stored" : "stored";
    note(`${what} ${verb} in the namespace ${namespace}, as of revision ${revision}${skipped}`);
  }

  /** Says after a failure what was stored, and how to continue. */
  state(): string {
    return this.#sender?.hasBegun === true ? this.#sender.advice() : "Nothing was stored.";
  }

  async #checkIsLatest(snapshot: EtcdSnapshot): Promise<void> {
    if (!this.#input.has("partial")) {
      await snapshot.checkIsLatest();
    }
  }

  /** Reads all keys and leases, and throws unless the namespace can hold them. */
  async #check(snapshot: EtcdSnapshot): Promise<void> {
    const usage = new NamespaceUsage();
    // A client may hold a lease that has no key yet.
    const ids = await snapshot.leaseIds();
    usage.checkLeases(ids.length);
    await this.#lookUp(snapshot, ids);
    for await (const keys of pagesOf(snapshot, "Checking")) {
      // The list may come from a member of etcd that lags behind.
      await this.#lookUp(
        snapshot,
        keys.map(({ lease }) => lease),
      );
      const alive = keys.filter((key) => this.#isAlive(key));
      alive.forEach((key) => usage.add(key));
      this.#counts.stored += alive.length;
      this.#counts.expired += keys.length - alive.length;
    }
    const all = await new NamespaceAdmin(this.#caller).list();
    const { quotaBytes } = all.find(({ name }) => name === this.#name) ?? namespaceDefaults;
    usage.checkQuota(this.#name, quotaBytes);
  }

  async #lookUp(snapshot: EtcdSnapshot, ids: readonly bigint[]): Promise<void> {
    const unknown = ids.filter((id) => !this.#leases.has(id));
    const alive = await snapshot.leases(unknown);
    unknown.forEach((id) => this.#leases.set(id, alive.get(id)?.grantedSeconds ?? null));
    this.#counts.leases += alive.size;
  }

  async #copy(snapshot: EtcdSnapshot, sender: NamespaceSender): Promise<void> {
    await sender.begin();
    for (const [id, ttlSeconds] of this.#leases) {
      if (ttlSeconds !== null) {
        await sender.add({ type: "lease", id, ttlSeconds });
      }
    }
    for await (const keys of pagesOf(snapshot, "Importing")) {
      for (const key of keys.filter((each) => this.#isAlive(each))) {
        await sender.add(key);
      }
    }
  }

  #isAlive({ lease }: EtcdKey): boolean {
    return lease === 0n || this.#leases.get(lease) !== null;
  }
}

/** Yields all keys, and shows the progress under `title`. */
async function* pagesOf(snapshot: EtcdSnapshot, title: string): AsyncGenerator<readonly EtcdKey[]> {
  const progress = startProgress(title, snapshot.keyCount);
  try {
    for await (const keys of snapshot.pages()) {
      yield keys;
      progress.advance(keys.length);
    }
  } finally {
    progress.end();
  }
}

const mebibyte = 1024 * 1024;

/** Adds up the keys of an etcd, and throws if a namespace could not hold them. */
export class NamespaceUsage {
  #bytes = 0;

  /** Counts a key. Throws if it is too large. */
  add(key: EtcdKey): void {
    const reason = wrongSize(key);
    if (reason !== null) {
      throw refusal(reason, "Delete that key in etcd");
    }
    this.#bytes += bytesOfVersion(key);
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
