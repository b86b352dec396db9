import type { Caller } from "../../caller.ts";
import { PageSize } from "../../calls/page-size.ts";
import { FlotillaError, hasCode } from "../../errors.ts";
import type { Entry } from "../../values.ts";
import * as wire from "../../wire.ts";

/** Lists the keys of all shards that have a reachable replica, and collects the other shards. */
export class Salvage {
  /** The shards whose keys are missing, wholly or in part. */
  missing: readonly string[] = [];
  readonly #caller: Caller;
  readonly #prefix: string;
  readonly #size = new PageSize();

  constructor(caller: Caller, prefix: string) {
    this.#caller = caller;
    this.#prefix = prefix;
  }

  async *entries(): AsyncGenerator<Entry> {
    let cursor: string | undefined;
    do {
      const page = await this.#page(cursor);
      const missing = page["missing_shards"];
      this.missing = Array.isArray(missing) ? missing.map(String) : this.missing;
      yield* wire.listOf(page["items"]).map((item) => wire.entryOf(item));
      cursor = page["more"] === true ? wire.text(page["next_cursor"]) : undefined;
    } while (cursor !== undefined);
  }

  /** Gives up the first shard only after the usual retries, because its node may be restarting. */
  async #page(cursor: string | undefined): Promise<wire.Document> {
    if (this.missing.length > 0) {
      return this.#read(cursor, true);
    }
    try {
      return await this.#read(cursor, false);
    } catch (error) {
      if (!hasCode(error, "no_leader") && !hasCode(error, "timeout")) {
        throw error;
      }
      return this.#read(cursor, true).catch((second: unknown) => {
        // Nodes of older releases refuse the parameter.
        throw second instanceof FlotillaError && second.status === 400 ? error : second;
      });
    }
  }

  async #read(cursor: string | undefined, partial: boolean): Promise<wire.Document> {
    const query = {
      prefix: this.#prefix,
      consistency: "stale",
      cursor,
      partial,
      skip_shard: this.missing,
    };
    const { body } = await this.#size.read(cursor, (limit) => {
      const path = wire.pathWith(wire.paths.range, { ...query, limit });
      return this.#caller.call({ method: "GET", kind: "repeatable", path });
    });
    return wire.parseDocument(body);
  }
}
