import { keyAfter } from "../../../storage/disk/key-ranges.ts";
import type { Verdict } from "../../../storage/namespace/messages.ts";
import type {
  KeyAnswer,
  KeyRange,
  KeyRequest,
  KeyValue,
  Position,
  RangeRequest,
} from "../../../storage/namespace/requests.ts";
import { after } from "../../../storage/namespace/rows.ts";
import type { RequestContext } from "../../api/service.ts";
import type { NamespaceShard } from "./namespace-shard.ts";
import { plainRange, type RangeAnswer, RangeRead } from "./ranges.ts";

/**
 * Builds the answer to a request from its verdict. It reads the keys that the answer needs from the
 * history, as they were when each part of the request ran.
 */
export class Answers {
  readonly #shard: NamespaceShard;
  readonly #verdict: Verdict;
  readonly #context: RequestContext;
  #steps = 0;
  #changes = 0;

  constructor(shard: NamespaceShard, verdict: Verdict, context: RequestContext) {
    this.#shard = shard;
    this.#verdict = verdict;
    this.#context = context;
  }

  /** Resolves to the answer. Must be called once, with the request of the verdict. */
  async to(request: KeyRequest, isNested = false): Promise<KeyAnswer> {
    const step = this.#verdict.steps[this.#steps++] ?? 0;
    switch (request.type) {
      case "range":
        return { ...(await this.#read(request)), revision: this.#revision };
      case "put": {
        const { key, wantPrevious } = request;
        const found = wantPrevious ? await this.#versions({ start: key, end: keyAfter(key) }) : [];
        this.#changes += step;
        return { type: "put", revision: this.#revision, previous: found[0] ?? null };
      }
      case "delete": {
        const previous = request.wantPrevious && step > 0 ? await this.#versions(request) : [];
        this.#changes += step;
        return { type: "delete", revision: this.#revision, deleted: step, previous };
      }
      case "txn": {
        const answers: KeyAnswer[] = [];
        for (const each of step === 1 ? request.success : request.failure) {
          answers.push(await this.to(each, true));
        }
        const revision = isNested ? 0 : this.#revision;
        return { type: "txn", revision, succeeded: step === 1, answers };
      }
    }
  }

  get #revision(): number {
    return this.#verdict.revision + Number(this.#changes > 0);
  }

  async #versions(range: KeyRange): Promise<readonly KeyValue[]> {
    return (await this.#read(plainRange(range))).kvs;
  }

  #read(request: RangeRequest): Promise<RangeAnswer> {
    const present: Position = { revision: this.#verdict.revision + 1, sub: this.#changes };
    const at = request.revision > 0 ? after(request.revision) : present;
    const read = new RangeRead(this.#shard, request, this.#context);
    return read.run({ at, revisionMin: this.#revision });
  }
}
