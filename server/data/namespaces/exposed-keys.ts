import type { ExposedKey } from "../../../cluster/health/evidence.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { AccessState } from "../../../storage/access/access.ts";
import { endOfPrefix, startsWith } from "../../../storage/disk/key-ranges.ts";
import { ownContext } from "../../base/api/service.ts";
import type { LocalReads } from "../../routing/local-reads.ts";
import { namespacesPrefix } from "./rights.ts";

interface ExposedKeysOptions {
  readonly access: { readonly state: AccessState };
  readonly namespaces: () => readonly string[];
  /** Returns the shards with native keys that this node leads. */
  readonly ledShards: () => readonly ShardId[];
  readonly localReads: Pick<LocalReads, "read">;
  readonly clock: () => number;
}

interface NamespaceGrant {
  readonly role: string;
  readonly prefix: Uint8Array;
}

const intervalMs = 5000;
const root = Buffer.from(namespacesPrefix);

/**
 * Looks for native keys that a grant for a namespace also gives access to. Each node reads only the
 * shards that it leads, so this costs no message. A shard without keys below `namespaces/` costs
 * one empty scan.
 */
export class ExposedKeys {
  /** The key that the last search has found, if any. */
  found: ExposedKey | undefined;
  readonly #options: ExposedKeysOptions;
  #dueMs = 0;

  constructor(options: ExposedKeysOptions) {
    this.#options = options;
  }

  tick(): void {
    const { clock } = this.#options;
    if (clock() >= this.#dueMs) {
      this.#dueMs = Infinity;
      void this.#search()
        .then((found) => (this.found = found))
        // A shard that cannot be read has findings of its own.
        .catch(() => {})
        .finally(() => (this.#dueMs = clock() + intervalMs));
    }
  }

  async #search(): Promise<ExposedKey | undefined> {
    const grants = this.#grants();
    if (grants.length === 0) {
      return undefined;
    }
    for (const shard of this.#options.ledShards()) {
      let key: Uint8Array | undefined = root;
      for (const { role, prefix } of grants) {
        if (Buffer.compare(key, prefix) <= 0) {
          key = await this.#firstKey(shard, prefix);
        }
        if (key === undefined) {
          break;
        }
        if (startsWith(key, prefix)) {
          return { role, prefix: String(Buffer.from(prefix)), key: String(Buffer.from(key)) };
        }
      }
    }
    return undefined;
  }

  /** Returns the grants that are meant for existing namespaces, in the order of their prefixes. */
  #grants(): readonly NamespaceGrant[] {
    const { access, namespaces } = this.#options;
    const names = namespaces().map((name) => Buffer.from(`${namespacesPrefix}${name}/`));
    const isMeant = ({ prefix }: NamespaceGrant): boolean =>
      startsWith(prefix, root) &&
      names.some((name) => startsWith(prefix, name) || startsWith(name, prefix));
    return [...access.state.roles.values()]
      .flatMap(({ name, grants }) => grants.map(({ prefix }) => ({ role: name, prefix })))
      .filter(isMeant)
      .sort((one, other) => Buffer.compare(one.prefix, other.prefix));
  }

  /** Resolves to the first native key below `namespaces/` that is not before `start`. */
  async #firstKey(shard: ShardId, start: Uint8Array): Promise<Uint8Array | undefined> {
    const { localReads, clock } = this.#options;
    const end = endOfPrefix(root);
    const scan = { type: "scan", start, end, limit: 1, bytesMax: 4096, keysOnly: true } as const;
    const context = ownContext(clock() + intervalMs);
    const read = await localReads.read(shard, scan, { type: "stale" }, context);
    return read?.value.type === "scan" ? read.value.items[0]?.key : undefined;
  }
}
