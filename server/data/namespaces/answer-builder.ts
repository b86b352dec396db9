import type { RequestTrace } from "../../../storage/namespace/messages.ts";
import type {
  KeyAnswer,
  KeyRequest,
  HistoryPosition,
  RangeRequest,
} from "../../../storage/namespace/requests.ts";
import { after } from "../../../storage/namespace/rows.ts";
import type { LongList } from "../keyspace/namespace-service.ts";
import { plainRange, RangeRead } from "./ranges.ts";
import type { AnswerPageReader } from "./answer-reader.ts";
import { rangeOfKey } from "./rights.ts";

/**
 * Builds the answer to a request from its verdict. It reads the keys that the answer needs from the
 * history, as they were when each part of the request ran.
 */
export class AnswerBuilder {
  readonly #reading: AnswerPageReader;
  readonly #verdict: RequestTrace;
  #steps = 0;
  #changes = 0;

  constructor(reading: AnswerPageReader, verdict: RequestTrace) {
    this.#reading = reading;
    this.#verdict = verdict;
  }

  /** Resolves to the answer. Must be called once, with the request of the verdict. */
  async to(request: KeyRequest, isNested = false): Promise<KeyAnswer<LongList>> {
    const step = this.#verdict.steps[this.#steps++] ?? 0;
    switch (request.type) {
      case "range":
        return { ...(await this.#read(request).answer()), revision: this.#revision };
      case "put": {
        const { key, wantPrevious } = request;
        const read = wantPrevious && this.#read(plainRange(rangeOfKey(key)));
        const found = read ? await this.#reading.list(read, "put") : [];
        const previous = "pieces" in found ? found : (found[0] ?? null);
        this.#changes += step;
        return { type: "put", revision: this.#revision, previous };
      }
      case "delete": {
        const read = request.wantPrevious && step > 0 && this.#read(plainRange(request));
        const previous = read ? await this.#reading.list(read, "delete") : [];
        this.#changes += step;
        return { type: "delete", revision: this.#revision, deleted: step, previous };
      }
      case "txn": {
        const answers: KeyAnswer<LongList>[] = [];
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

  #read(request: RangeRequest): RangeRead {
    const present: HistoryPosition = { revision: this.#verdict.revision + 1, sub: this.#changes };
    const at = request.revision > 0 ? after(request.revision) : present;
    return new RangeRead(this.#reading, request, { at, revisionMin: this.#revision });
  }
}
