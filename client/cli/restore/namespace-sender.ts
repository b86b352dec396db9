import type { NamespaceHead, NamespaceItem } from "../../../storage/backup/namespace-records.ts";
import { blockOf, RecordWriter } from "../../../storage/backup/records.ts";
import type { DropRecord } from "../../../storage/backup/segment-records.ts";
import type { Caller } from "../../caller.ts";
import { type Document, paths, pathWith } from "../../wire.ts";
import { Divider, post } from "./requests.ts";

/** Limits of one request. A single key may exceed the size. */
const requestBytesMax = 256 * 1024;
const requestRecordsMax = 1000;

/** Sends the leases and keys of one namespace, in their order and one request at a time. */
export class NamespaceSender {
  readonly #caller: Caller;
  readonly #divider: Divider;
  readonly #head: NamespaceHead;
  readonly #run: string | undefined;
  readonly #writer = new RecordWriter();
  #records = 0;
  #keys = 0;
  /** Keeps this sender out of a later namespace of the same name. */
  #shard: number | undefined;

  /** `run` names the restore of a whole cluster to which the namespace belongs. */
  constructor(caller: Caller, head: NamespaceHead, run?: string) {
    this.#caller = caller;
    this.#divider = new Divider(caller);
    this.#head = head;
    this.#run = run;
  }

  get hasBegun(): boolean {
    return this.#shard !== undefined;
  }

  /** Throws if `begin` would be refused. Changes nothing. */
  async check(): Promise<void> {
    await this.#post("check", this.#head);
  }

  /** Creates the namespace if it does not exist, and closes it to clients. */
  async begin(): Promise<void> {
    this.#shard = Number((await this.#post("begin", this.#head))["shard"]);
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
      await this.#divider.post(this.#pathOf("load"), body);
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
    return pathWith(`${paths.restores}/namespace`, { step, run: this.#run, shard: this.#shard });
  }
}

/** Returns the advice for a load of a single namespace that has begun and failed. */
export function unfinishedAdvice(name: string, again = "run the same command again"): string {
  return `The namespace ${name} is incomplete, and refuses clients. Delete it with \`flotilla namespace delete ${name}\`, and ${again}.`;
}
