import type { Caller } from "../../../caller.ts";
import { counted } from "../../backup/summary.ts";
import type { Input } from "../../input.ts";
import { formatOf, note, printJson } from "../../output.ts";
import { startProgress } from "../../progress.ts";
import { NamespaceSender, unfinishedAdvice } from "../../restore/namespace-sender.ts";
import type { Gateway } from "./gateway.ts";
import { Snapshot } from "./snapshot.ts";

/** Copies a running etcd into a namespace, with its revisions and leases. It runs once. */
export class NamespaceImport {
  readonly warnings = new Set<string>();
  readonly #input: Input;
  readonly #caller: Caller;
  readonly #gateway: Gateway;
  readonly #name: string;
  readonly #counts = { stored: 0, expired: 0, leases: 0 };
  /** For each lease that was looked up, whether it was copied. Otherwise it had ended. */
  readonly #leases = new Map<bigint, boolean>([[0n, true]]);
  /** Null in a dry run. */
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
    this.#sender = isDry ? null : sender;
    await (isDry ? sender.check() : sender.begin());
    const progress = startProgress(isDry ? "Checking" : "Importing", keys);
    await this.#copy(snapshot, (count) => progress.advance(count)).finally(() => progress.end());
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

  async #copy(snapshot: Snapshot, onKeys: (count: number) => void): Promise<void> {
    for await (const keys of snapshot.pages()) {
      await this.#copyLeases(
        snapshot,
        keys.map(({ lease }) => lease),
      );
      for (const key of keys) {
        const isAlive = this.#leases.get(key.lease) === true;
        this.#counts[isAlive ? "stored" : "expired"] += 1;
        if (isAlive) {
          await this.#sender?.add(key);
        }
      }
      onKeys(keys.length);
    }
    // A client may hold a lease that has no key yet.
    await this.#copyLeases(snapshot, await snapshot.leaseIds());
  }

  async #copyLeases(snapshot: Snapshot, ids: readonly bigint[]): Promise<void> {
    const unknown = ids.filter((id) => !this.#leases.has(id));
    const alive = await snapshot.leases(unknown);
    unknown.forEach((id) => this.#leases.set(id, alive.has(id)));
    for (const [id, { grantedSeconds }] of alive) {
      this.#counts.leases += 1;
      await this.#sender?.add({ type: "lease", id, ttlSeconds: grantedSeconds });
    }
  }
}
