import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { type Answer, Client, documentOf } from "../support/client.ts";
import type { Prng } from "../support/prng.ts";
import { bodyOf, reading, transact, valuesOf } from "../support/transactions.ts";

/** The keys of all accounts. */
export const accounts = Array.from({ length: 100 }, (_, at) => `account/${at}`);
const firstBalance = 100;
const tellers = 32;
const auditors = 2;
const listers = 1;
/** Longer than the deadline of a request, so that only a paused node exceeds it. */
const patienceMs = 15_000;

/** `declined`: a comparison has failed. `refused`: an error has said that nothing was done. */
type Outcome = "acknowledged" | "declined" | "refused" | "unknown";

/** A transfer also increments the key `receipt`, which so counts how often it was applied. */
interface Transfer {
  readonly receipt: string;
  readonly from: string;
  readonly to: string;
  readonly amount: number;
}

/** A client. It seldom changes its node, so that a paused node does not stop all clients. */
interface Teller {
  node: number;
  readonly random: Prng;
}

interface Page {
  readonly items: readonly { readonly key: string; readonly value: string }[];
  readonly more: boolean;
  readonly next_cursor: string;
}

/** Clients that transfer money between accounts, and others that read all accounts at once. */
export class Bank {
  /** `interrupted` counts requests without a known outcome, also those that were then repeated. */
  readonly counts = {
    acknowledged: 0,
    declined: 0,
    refused: 0,
    unknown: 0,
    interrupted: 0,
    replayed: 0,
    audits: 0,
    refusedAudits: 0,
    lists: 0,
  };
  readonly #client: Client;
  readonly #outcomes = new Map<Transfer, Outcome>();
  readonly #abandoned = new AbortController();
  #running: Promise<unknown> = Promise.resolve();
  #isClosing = false;
  #isAuditOverdue = false;
  #failure: Error | null = null;

  constructor(urls: readonly string[]) {
    this.#client = new Client(urls);
  }

  /** The first violation that a client has seen. All clients stop then. */
  get failure(): Error | null {
    return this.#failure;
  }

  /** Creates the accounts, and starts the clients. Resolves to the shards of the accounts. */
  async open(random: Prng): Promise<readonly number[]> {
    const success = accounts.map((key) => ({ op: "put", key, value: String(firstBalance) }));
    const request = { method: "POST", headers: { "idempotency-key": "open" }, json: { success } };
    const { shards } = bodyOf(await this.#client.sendUntilAnswered(0, "/v1/txn", request));
    const clients = Array.from({ length: tellers + auditors + listers }, async (_, id) => {
      const teller = { node: id, random: random.fork() };
      try {
        for (let count = 0; !this.#isClosing; count += 1) {
          if (id < tellers) {
            await this.#transfer(teller, `${id}-${count}`);
          } else {
            await (id < tellers + auditors ? this.#audit(teller) : this.#list(teller));
          }
        }
      } catch (error) {
        this.#failure ??= error instanceof Error ? error : new Error(String(error));
        this.abandon();
      }
    });
    this.#running = Promise.all(clients);
    return shards;
  }

  /** Lets each client finish its transfer. Rejects if a client has seen a violation. */
  async close(): Promise<void> {
    this.#isClosing = true;
    await this.#running;
    assert.ifError(this.#failure);
  }

  /** Stops the clients at once. */
  abandon(): void {
    this.#isClosing = true;
    this.#abandoned.abort();
  }

  /** Compares the receipts with the clients' outcomes, and the balances with the receipts. */
  async reconcile(): Promise<void> {
    const receipts = await this.#receipts();
    const balances = new Map(accounts.map((key) => [key, firstBalance]));
    for (const [{ receipt, from, to, amount }, outcome] of this.#outcomes) {
      const times = receipts.get(receipt) ?? 0;
      const allowed = outcome === "unknown" ? [0, 1] : [outcome === "acknowledged" ? 1 : 0];
      assert.ok(allowed.includes(times), `${receipt} is ${outcome}, and ran ${times} times`);
      balances.set(from, (balances.get(from) ?? 0) - times * amount);
      balances.set(to, (balances.get(to) ?? 0) + times * amount);
    }
    const request = { method: "POST", json: reading(accounts) };
    for (const node of this.#client.urls.keys()) {
      const read = bodyOf(await this.#client.sendUntilAnswered(node, "/v1/txn", request));
      assert.deepEqual(valuesOf(read).map(Number), [...balances.values()]);
    }
  }

  async #receipts(): Promise<ReadonlyMap<string, number>> {
    const receipts = new Map<string, number>();
    for (let cursor: string | null = ""; cursor !== null;) {
      const path = `/v1/kv?prefix=receipt/&limit=1000${cursor}`;
      const answer = await this.#client.sendUntilAnswered(0, path, {});
      const page = JSON.parse(answer.text) as Page;
      page.items.forEach(({ key, value }) => receipts.set(key, Number(value)));
      cursor = cursorOf(page);
    }
    return receipts;
  }

  async #audit(teller: Teller): Promise<void> {
    const answer = await this.#send(teller, reading(accounts));
    if (answer === "refused") {
      this.counts.refusedAudits += 1;
      this.#isAuditOverdue = true;
    } else if (answer !== "unknown") {
      this.#isAuditOverdue = false;
      const balances = valuesOf(bodyOf(answer)).map(Number);
      const total = balances.reduce((sum, each) => sum + each, 0);
      assert.equal(total, accounts.length * firstBalance, `the total of ${balances.join(" ")}`);
      assert.ok(Math.min(...balances) >= 0, `a balance is negative: ${balances.join(" ")}`);
      this.counts.audits += 1;
      await delay(100);
    }
  }

  /** Lists the accounts as of one moment, with each page through another node. */
  async #list(teller: Teller): Promise<void> {
    let total = 0;
    for (let cursor: string | null = ""; cursor !== null;) {
      await delay(50);
      const path = `/v1/kv?prefix=account/&limit=30&consistency=snapshot${cursor}`;
      const signal = AbortSignal.any([this.#abandoned.signal, AbortSignal.timeout(patienceMs)]);
      const answer = await this.#client.send(teller.node++, path, { signal }).catch(() => null);
      if (answer === null || [410, 503, 504].includes(answer.status)) {
        return;
      }
      const page = JSON.parse(answer.text) as Page;
      total += page.items.reduce((sum, { value }) => sum + Number(value), 0);
      cursor = cursorOf(page);
    }
    assert.equal(total, accounts.length * firstBalance, "the total of a list");
    this.counts.lists += 1;
  }

  async #transfer(teller: Teller, id: string): Promise<void> {
    // An audit waits for its turn in 8 shards. On a slow machine, that can exceed its deadline.
    if (this.#isAuditOverdue) {
      await delay(50);
      return;
    }
    const { random } = teller;
    // Otherwise no client would return to a node that has failed.
    teller.node += random.chance(0.1) ? 1 : 0;
    const isInCrowd = random.chance(0.2);
    const [from = "", to = ""] = random.sample(isInCrowd ? accounts.slice(0, 3) : accounts, 2);
    const transfer = { receipt: `receipt/${id}`, from, to, amount: random.between(1, 60) };
    const isBlind = !isInCrowd && random.chance(0.7);
    const json = isBlind ? increments(transfer) : await this.#puts(teller, transfer);
    if (json === null) {
      return;
    }
    // Half of the transfers are sent once, which shows whether "not done" is true.
    const isRepeated = random.chance(0.5);
    const headers = isRepeated ? { "idempotency-key": id } : {};
    const send = async (sender: Teller): Promise<Outcome> => {
      let answer = await this.#send(sender, json, headers);
      while (isRepeated && typeof answer === "string") {
        answer = await this.#send(sender, json, headers);
      }
      if (typeof answer === "string") {
        return answer;
      }
      return bodyOf(answer).succeeded ? "acknowledged" : "declined";
    };
    const outcome = await send(teller);
    if (isRepeated && isInCrowd) {
      // Its comparisons are false by now, also if it has committed.
      const again = await send({ ...teller, node: teller.node + 1 });
      assert.equal(again, outcome, `the repetition of ${id}`);
    }
    this.#outcomes.set(transfer, outcome);
    this.counts[outcome] += 1;
  }

  /** Reads both balances, and returns a transaction that replaces them if they are unchanged. */
  async #puts(teller: Teller, { receipt, from, to, amount }: Transfer): Promise<object | null> {
    const answer = await this.#send(teller, reading([from, to]));
    if (typeof answer === "string") {
      return null;
    }
    const { results } = bodyOf(answer);
    if (Number(results[0]?.record?.value) < amount) {
      return null;
    }
    const puts = results.map(({ key, record }) => {
      const value = String(Number(record?.value) + (key === from ? -amount : amount));
      return { op: "put", key, value };
    });
    return {
      compare: results.map(({ key, record }) => {
        return { key, target: "revision", value: record?.revision };
      }),
      success: [...puts, { op: "increment", key: receipt }],
    };
  }

  /** Sends a request once. Resolves to its answer, or to the meaning of its failure. */
  async #send(
    teller: Teller,
    json: object,
    headers: Readonly<Record<string, string>> = {},
  ): Promise<Answer | "refused" | "unknown"> {
    this.#abandoned.signal.throwIfAborted();
    const signal = AbortSignal.any([this.#abandoned.signal, AbortSignal.timeout(patienceMs)]);
    const request = { headers, signal };
    const answer = await transact(this.#client, teller.node, json, request).catch(() => null);
    if (answer !== null && answer.status !== 503 && answer.status !== 504) {
      this.counts.replayed += answer.headers.has("flotilla-replayed") ? 1 : 0;
      return answer;
    }
    teller.node += 1;
    await delay(100);
    if (answer !== null && documentOf(answer)["applied"] === "no") {
      return "refused";
    }
    this.counts.interrupted += 1;
    return "unknown";
  }
}

function cursorOf(page: Page): string | null {
  return page.more ? `&cursor=${encodeURIComponent(page.next_cursor)}` : null;
}

/** Returns a transaction that transfers the amount if the payer has it. */
function increments({ receipt, from, to, amount }: Transfer): object {
  return {
    compare: [{ key: from, target: "number", op: ">=", value: String(amount) }],
    success: [
      { op: "increment", key: from, by: String(-amount) },
      { op: "increment", key: to, by: String(amount) },
      { op: "increment", key: receipt },
    ],
  };
}
