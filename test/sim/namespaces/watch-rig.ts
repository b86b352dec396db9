import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Budget } from "../../../server/base/budget/budget.ts";
import { CallLimits } from "../../../server/data/keyspace/call-limits.ts";
import { Call } from "../../../server/data/keyspace/call.ts";
import type {
  NamespaceWatch,
  WatchClient,
} from "../../../server/data/keyspace/namespace-service.ts";
import { NamespaceFeed } from "../../../server/data/namespaces/feed.ts";
import { NamespaceRights } from "../../../server/data/namespaces/rights.ts";
import { StreamWatches, type WatchesOptions } from "../../../server/data/namespaces/watches.ts";
import type { NamespaceQuery } from "../../../storage/namespace/messages.ts";
import { everything, NamespaceHarness } from "../../storage/namespace/harness.ts";

const limits = {
  heldBytesMax: 192 << 20,
  ownerBytesMax: 96 << 20,
  inflightRequestsMax: 10_000,
  watchersMax: 10_000,
  transfersMax: 1,
};

/** The watches of one node on a real state machine. The test decides when anything runs. */
export class WatchRig {
  readonly harness: NamespaceHarness;
  readonly budget = new Budget(limits);
  readonly account = this.budget.open("client");
  readonly callLimits = new CallLimits(limits, this.budget);
  /** Pages of events that were read, and confirmations by a quorum. */
  readonly counts = { pages: 0, confirmations: 0 };
  /** Delays a page after it has been read. */
  beforeAnswer: () => Promise<void> | null = () => null;
  readonly #options: WatchesOptions;
  readonly #context: TestContext;
  readonly #timers = new Map<() => void, number>();
  #turns: (() => void)[] = [];
  #polls: { readonly revision: number; readonly wake: () => void }[] = [];
  #nowMs = 0;

  private constructor(context: TestContext, harness: NamespaceHarness) {
    this.harness = harness;
    this.#context = context;
    const after = (ms: number, run: () => void) => {
      const own = () => run();
      this.#timers.set(own, this.#nowMs + ms);
      return { cancel: () => this.#timers.delete(own) };
    };
    const ask = async (query: NamespaceQuery, { revisionMin = 0 }) => {
      if (harness.machine.ownRevision < revisionMin) {
        await new Promise<void>((wake) => this.#polls.push({ revision: revisionMin, wake }));
      }
      this.counts.pages += 1;
      const answer = harness.machine.query(query);
      await this.beforeAnswer();
      return answer;
    };
    const options = {
      shard: { ask, pause: () => this.pause() },
      clock: () => this.#nowMs,
      timers: { after },
      rights: new NamespaceRights("n"),
      rightsMonitor: { begin: () => ({ lost: new AbortController().signal, end: () => {} }) },
      withRule: (_: unknown, run: () => unknown) => run(),
      status: (isConfirmed: boolean) => {
        this.counts.confirmations += Number(isConfirmed);
        return Promise.resolve(harness.machine.status);
      },
    } as unknown as WatchesOptions;
    this.#options = { ...options, feed: new NamespaceFeed({ ...options, checkExists: () => {} }) };
  }

  static async create(context: TestContext): Promise<WatchRig> {
    return new WatchRig(context, await NamespaceHarness.create());
  }

  watch(fields: Partial<NamespaceWatch>): NamespaceWatch {
    const wants = { wantPrevious: true, wantsPuts: true, wantsDeletions: true };
    return { ...everything, ...wants, wantsProgress: false, startRevision: 0, ...fields };
  }

  stream(send: WatchClient["send"]): StreamWatches {
    const { clock, timers } = this.#options;
    const closing = new AbortController().signal;
    const call = new Call(
      { id: "", client: "", account: this.account, trace: "" },
      { callLimits: this.callLimits, clock, timers, timeoutMs: 5000, closing },
    );
    const watches = new StreamWatches(this.#options, { send, fail: assert.ifError }, call);
    this.#context.after(() => watches.close());
    return watches;
  }

  /** Resolves in the next turn. */
  pause(): Promise<void> {
    return new Promise((resolve) => this.#turns.push(resolve));
  }

  /** Runs one turn of the event loop, which takes `ms`. Resolves to whether it had any work. */
  async turn(ms = 0): Promise<boolean> {
    this.#nowMs += ms;
    for (const [run, atMs] of ms > 0 ? this.#timers : []) {
      if (atMs <= this.#nowMs && this.#timers.delete(run)) {
        run();
      }
    }
    const { ownRevision } = this.harness.machine;
    const due = this.#polls.filter(({ revision }) => revision <= ownRevision);
    this.#polls = this.#polls.filter((poll) => !due.includes(poll));
    const work = [...this.#turns.splice(0), ...due.map(({ wake }) => wake)];
    work.forEach((run) => run());
    await setImmediate();
    return work.length + this.#turns.length > 0;
  }

  /** Lets 100 ms pass, and runs turns until nothing is left to do. */
  async settle(): Promise<void> {
    await this.turn(50);
    for (let ms = 50; await this.turn(ms);) {
      ms = 0;
    }
  }
}
