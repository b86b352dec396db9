/** Maximum length of a token. With the name of its header, it fits the usual limit of a proxy. */
const sessionCharactersMax = 8000;

/**
 * The newest revision of each shard that this client has seen. A read with `consistency: "session"`
 * sends these revisions. Any node can then return an answer that is at least as new.
 */
export class SessionRevisions {
  readonly #revisions = new Map<string, number>();

  /** The token for the next request, or null if nothing was seen yet. */
  get token(): string | null {
    const pairs = [...this.#revisions].map(
      ([shard, revision]) => `${shard}-${revision.toString(36)}`,
    );
    const token = pairs.join(".");
    // A token that no node can satisfy from its own copy, so the read becomes linearizable.
    const everything = `0-${Number.MAX_SAFE_INTEGER.toString(36)}`;
    return token.length > sessionCharactersMax ? everything : token || null;
  }

  /** Adds the token of an answer. Answers can arrive in any order. */
  add(token: string): void {
    for (const pair of token.split(".")) {
      const [shard = "", revision = ""] = pair.split("-");
      const seen = parseInt(revision, 36);
      if (seen > (this.#revisions.get(shard) ?? -1)) {
        this.#revisions.set(shard, seen);
      }
    }
  }
}
