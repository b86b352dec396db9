import { namespaceDefaults } from "../../../../cluster/sharding/namespaces.ts";
import type { Caller } from "../../../caller.ts";
import { NamespaceAdmin } from "../../../calls/namespaces.ts";
import { counted } from "../../backup/summary.ts";
import type { Input } from "../../input.ts";
import { formatOf, note, printJson } from "../../output.ts";
import { startProgress } from "../../progress.ts";
import { NamespaceSender, unfinishedAdvice } from "../../restore/namespace-sender.ts";
import type { Gateway } from "./gateway.ts";
import { Needs } from "./needs.ts";
import { type EtcdKey, Snapshot } from "./snapshot.ts";

/**
 * Copies a running etcd into a namespace, with its revisions and leases. It runs once. A first pass
 * checks that everything fits, so that a refusal leaves nothing behind.
 */
export class NamespaceImport {
  readonly warnings = new Set<string>();
  readonly #input: Input;
  readonly #caller: Caller;
  readonly #gateway: Gateway;
  readonly #name: string;
  readonly #counts = { stored: 0, expired: 0, leases: 0 };
  /** The time to live of each lease that was looked up. Null if it had ended. */
  readonly #leases = new Map<bigint, number | null>();
  /** Null until the keys are checked. */
  #sender: NamespaceSender | null = null;
  #revision = 0;

  constructor(input: Input, caller: Caller, gateway: Gateway, name: string) {
    this.#input = input;
    this.#caller = caller;
    this.#gateway = gateway;
    this.#name = name;
  }

  async run(isDry: boolean): Promise<void> {
    const snapshot = await Snapshot.take(this.#gateway);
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
    if (!isDry) {
      this.#sender = sender;
      await this.#copy(snapshot, sender);
    }
    const warning = await snapshot.warning();
    if (warning !== null) {
      this.warnings.add(`warning: ${this.#gateway.name}: ${warning}`);
    }
    await this.#sender?.end(revision);
  }

  /** Prints the result. */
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
    return this.#sender?.hasBegun === true ? unfinishedAdvice(this.#name) : "Nothing was stored.";
  }

  /** Reads all keys and leases, and throws unless the namespace can hold them. */
  async #check(snapshot: Snapshot): Promise<void> {
    const needs = new Needs();
    // A client may hold a lease that has no key yet.
    const ids = await snapshot.leaseIds();
    needs.checkLeases(ids.length);
    await this.#lookUp(snapshot, ids);
    for await (const keys of pagesOf(snapshot, "Checking")) {
      // The list may come from a member of etcd that lags behind.
      await this.#lookUp(
        snapshot,
        keys.map(({ lease }) => lease),
      );
      const alive = keys.filter((key) => this.#isAlive(key));
      alive.forEach((key) => needs.add(key));
      this.#counts.stored += alive.length;
      this.#counts.expired += keys.length - alive.length;
    }
    const all = await new NamespaceAdmin(this.#caller).list();
    const { quotaBytes } = all.find(({ name }) => name === this.#name) ?? namespaceDefaults;
    needs.checkQuota(this.#name, quotaBytes);
  }

  async #lookUp(snapshot: Snapshot, ids: readonly bigint[]): Promise<void> {
    const unknown = ids.filter((id) => !this.#leases.has(id));
    const alive = await snapshot.leases(unknown);
    unknown.forEach((id) => this.#leases.set(id, alive.get(id)?.grantedSeconds ?? null));
    this.#counts.leases += alive.size;
  }

  async #copy(snapshot: Snapshot, sender: NamespaceSender): Promise<void> {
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
async function* pagesOf(snapshot: Snapshot, title: string): AsyncGenerator<readonly EtcdKey[]> {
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
