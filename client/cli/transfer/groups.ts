import { isUtf8 } from "node:buffer";
import { FlotillaError, NotDoneError } from "../../base/errors.ts";
import type { Ttl } from "../../base/operations.ts";
import * as wire from "../../connection/http/wire.ts";
import type { Connection } from "../connect/settings.ts";
import { quoted, type ImportItem } from "../formats/items.ts";
import { orError, type ImportResult } from "./batch-sender.ts";

/** The errors after which a key is stored without its group, each with its explanation. */
const causes: Readonly<Record<string, string>> = {
  cross_shard: "they are on different shards here; the same {tag} in both names prevents this",
  no_ttl_group: "the group has ended",
  ttl_group_full: "the group is full",
  key_too_long: "the name of the group is too long",
  forbidden: "the permission to write the group is missing",
};

/** Number of created groups that an import remembers. */
const createdMax = 10_000;

/** The TTL groups of an import: creates them, and knows which keys could not join. */
export class ImportedGroups {
  readonly #connection: Connection;
  readonly #warn: (text: string) => void;
  readonly #created = new Map<string, Promise<FlotillaError | null>>();
  #hasForgotten = false;
  /** The keys that do not join their group, each with the cause. */
  readonly #ungrouped = new WeakMap<ImportItem, string>();
  /** The kinds of warnings that the user has got. Each is given once, with one example. */
  readonly #warned = new Set<string>();

  constructor(connection: Connection, warn: (text: string) => void) {
    this.#connection = connection;
    this.#warn = warn;
  }

  /** Returns the time to live with which a key is written. */
  ttlOf(item: ImportItem): Ttl | null {
    const name = this.#nameOf(item);
    return name === null ? item.ttlMs : `group:${name}`;
  }

  /** Returns whether a key has a group in the file, but does not join it. */
  isUngrouped(item: ImportItem): boolean {
    return item.group !== undefined && this.#nameOf(item) === null;
  }

  /**
   * Creates the group of a key, once. Call it only if the cluster has said that there is no such
   * group: the request would change the time of an existing group, and of all its keys.
   */
  create(item: ImportItem): Promise<FlotillaError | null> {
    const name = String(item.group);
    const creation = this.#created.get(name) ?? this.#put(name, item.ttlMs ?? 1);
    this.#created.set(name, creation);
    if (this.#created.size > createdMax) {
      const [oldest = ""] = this.#created.keys();
      this.#created.delete(oldest);
      this.#hasForgotten = true;
    }
    return creation;
  }

  /** Takes a key out of its group if the result says that it cannot join. Returns true then. */
  release(item: ImportItem, result: ImportResult): boolean {
    const cause = result instanceof FlotillaError ? causes[result.code] : undefined;
    if (cause === undefined || this.#nameOf(item) === null) {
      return false;
    }
    this.#ungrouped.set(item, cause);
    return true;
  }

  /** Warns if a key that was stored, or would be, does not expire with a group of this import. */
  report(item: ImportItem, isWritten: boolean): void {
    if (item.group === undefined) {
      return;
    }
    const [key, group] = [item.key, item.group].map((name) => quoted(String(name)));
    if (this.isUngrouped(item)) {
      const cause = this.#ungrouped.get(item) ?? "the name of the group is not UTF-8";
      const text = "some keys cannot join their TTL group, and keep its remaining time";
      this.#warnOnce(cause, `${text}, such as ${key} of ${group}: ${cause}`);
    } else if (isWritten && !this.#hasForgotten && !this.#created.has(String(item.group))) {
      const text = `some TTL groups exist already, such as ${group}`;
      this.#warnOnce("exists", `${text}; they keep their time, and the keys expire with them`);
    }
  }

  /** Returns the name of the group that a key joins. A write can name a group only as text. */
  #nameOf(item: ImportItem): string | null {
    const { group } = item;
    return group !== undefined && isUtf8(group) && !this.#ungrouped.has(item)
      ? String(group)
      : null;
  }

  async #put(name: string, ttlMs: number): Promise<FlotillaError | null> {
    const path = wire.groupPath(name, wire.ttlQuery(ttlMs));
    const answer = await orError(
      this.#connection.caller.call({ method: "PUT", path, kind: "write" }),
    );
    // This request has stored no key, even if it has created the group.
    return answer instanceof FlotillaError ? new NotDoneError(answer) : null;
  }

  #warnOnce(kind: string, text: string): void {
    if (!this.#warned.has(kind)) {
      this.#warned.add(kind);
      this.#warn(text);
    }
  }
}
