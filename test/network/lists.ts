import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import {
  checkSerializable,
  type ListStep,
  type ListTransaction,
} from "../checkers/serializability.ts";
import { Client, documentOf } from "../support/client.ts";
import type { Prng } from "../support/prng.ts";
import { bodyOf, reading, valuesOf } from "../support/transactions.ts";

const keys = Array.from({ length: 12 }, (_, at) => `list/${at}`);
const clients = 6;
/** Some elements have it, so that their entries need large packets. */
const padding = " ".repeat(2000);

/** Clients that read and append to lists in transactions over several shards. */
export class Lists {
  readonly #client: Client;
  readonly #history: ListTransaction[] = [];
  readonly #running: Promise<unknown>;
  #ticks = 0;
  #isStopped = false;

  /** Starts the clients. */
  constructor(urls: readonly string[], random: Prng) {
    this.#client = new Client(urls);
    const work = async (node: number, own: Prng): Promise<void> => {
      while (!this.#isStopped) {
        await this.#transact(node, own);
        await delay(50);
      }
    };
    const all = Array.from({ length: clients }, (_, node) => work(node, random.fork()));
    this.#running = Promise.all(all);
    // `check` reports the failure.
    this.#running.catch(() => this.stop());
  }

  get committed(): number {
    return this.#history.filter(({ outcome }) => outcome === "committed").length;
  }

  stop(): void {
    this.#isStopped = true;
  }

  /** Stops the clients, and returns the violations of strict serializability. */
  async check(): Promise<readonly string[]> {
    this.stop();
    await this.#running;
    const request = { method: "POST", json: reading(keys) };
    const values = valuesOf(bodyOf(await this.#client.sendUntilAnswered(0, "/v1/txn", request)));
    const lists = new Map(keys.map((key, at) => [key, listOf(values[at])]));
    return checkSerializable(this.#history, lists);
  }

  async #transact(node: number, random: Prng): Promise<void> {
    const call = ++this.#ticks;
    const planned = random
      .sample(keys, random.between(2, 4))
      .map((key, at) => ({ key, element: random.chance(0.5) ? `e${call}.${at}` : null }));
    const success = planned.map(({ key, element }) =>
      element === null
        ? { op: "get", key }
        : { op: "append", key, value: `${element} ${random.chance(0.05) ? padding : ""}` },
    );
    const request = { method: "POST", json: { success } };
    const answer = await this.#client.send(node, "/v1/txn?timeout=1s", request);
    assert.ok([200, 503, 504].includes(answer.status), answer.text);
    const results = answer.status === 200 ? bodyOf(answer).results : null;
    assert.ok(results?.every(({ key }, at) => key === planned[at]?.key) ?? true, answer.text);
    assert.equal(results?.length ?? planned.length, planned.length, answer.text);
    const steps = planned.flatMap(({ key, element }, at): ListStep[] => {
      if (element !== null) {
        return [{ type: "append", key, element }];
      }
      // If a node had to repeat its command, a large answer comes without the values.
      const result = results?.[at];
      return result === undefined || result.record_omitted === true
        ? []
        : [{ type: "read", key, list: listOf(result.record?.value) }];
    });
    const failure = documentOf(answer)["applied"] === "no" ? "refused" : "unknown";
    const outcome = results === null ? failure : "committed";
    this.#history.push({ name: `t${call}`, call, return: ++this.#ticks, outcome, steps });
  }
}

function listOf(value: string | null | undefined): readonly string[] {
  return value?.match(/\S+/g) ?? [];
}
