import type {
  NamespaceHead,
  NamespaceItem,
} from "../../../storage/backup/records/namespace-records.ts";
import { blockOf, RecordWriter } from "../../../storage/backup/records/records.ts";
import type { DropRecord } from "../../../storage/backup/records/segment-records.ts";
import type { Caller } from "../../connection/caller.ts";
import { type Document, paths, pathWith } from "../../connection/http/wire.ts";
import { SplittingSender, post } from "./requests.ts";

/** Limits of one request. A single key may exceed the size. */
const requestBytesMax = 256 * 1024;
const requestRecordsMax = 1000;

/** Sends the leases and keys of one namespace, in their order and one request at a time. */
export class NamespaceSender {
  readonly #caller: Caller;
  readonly #sender: SplittingSender;
  readonly #head: NamespaceHead;
  readonly #run: string | undefined;
  readonly #writer = new RecordWriter();
  #records = 0;
  #keys = 0;
  /** Keeps this sender out of a later namespace of the same name. */
  #shard: number | undefined;
  /** The number with which this load replaces an unfinished one. */
  #attempt: number | undefined;

  /** `run` names the restore of a whole cluster to which the namespace belongs. */
  constructor(caller: Caller, head: NamespaceHead, run?: string) {
    this.#caller = caller;
    this.#sender = new SplittingSender(caller);
    this.#head = head;
    this.#run = run;
  }

  /** The shard of the namespace, once the load has begun. */
  get shard(): number | undefined {
    return this.#shard;
  }

  get hasAttempt(): boolean {
    return this.#attempt !== undefined;
  }

  get hasBegun(): boolean {
    return this.#shard !== undefined;
  }

  /** Returns the advice for a failed load of a single namespace that may have begun. */
  advice(again = "run the same command again"): string {
    const { name } = this.#head;
    const state = this.hasBegun
      ? `The namespace ${name} is incomplete, and refuses clients.`
      : `The namespace ${name} may refuse clients now.`;
    return this.#attempt === undefined
      ? `${state} Delete it with \`flotilla namespace delete ${name}\`${this.hasBegun ? "" : " if it does"}, and ${again}.`
      : `${state} To start over, ${again}.`;
  }

  /** Throws if `begin` would be refused. Changes nothing. */
  async check(): Promise<void> {
    const { attempt } = await this.#post("check", this.#head);
    this.#attempt = attempt === undefined ? undefined : Number(attempt);
  }

  /** Creates the namespace if needed, closes it to clients, and clears an earlier load. */
  async begin(): Promise<void> {
    do {
      const { shard } = await this.#post("begin", this.#head);
      this.#shard = shard === undefined ? undefined : Number(shard);
    } while (this.#shard === undefined && this.#attempt !== undefined);
  }

  async add(item: NamespaceItem | DropRecord): Promise<void> {
    const bytes = item.type === "namespace_key" ? item.key.length + item.value.length : 0;
    if (this.#records >= requestRecordsMax || this.#writer.length + bytes > requestBytesMax) {
      await this.flush();
    }
    this.#writer.add(item);
    this.#records += 1;
    this.#keys += Number(item.type === "namespace_key");
  }

  /** Sends the records that wait. */
  async flush(): Promise<void> {
    if (this.#records > 0) {
      this.#records = 0;
      const body = Buffer.concat([blockOf(this.#head), this.#writer.take()]);
      await this.#sender.post(this.#pathOf("load"), body);
    }
  }

  /** Opens the namespace at a revision or above, if it has exactly the keys that were added. */
  async end(revision: number): Promise<void> {
    await this.flush();
    await this.#post("end", { ...this.#head, revision, keys: this.#keys });
  }

  #post(step: string, head: NamespaceHead): Promise<Document> {
    return post(this.#caller, this.#pathOf(step), blockOf(head));
  }

  #pathOf(step: string): string {
    const query = { step, run: this.#run, shard: this.#shard, attempt: this.#attempt };
    return pathWith(`${paths.restores}/namespace`, query);
  }
}
