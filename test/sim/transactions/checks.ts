import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import { checkSerializable, type Lists } from "../../checkers/serializability.ts";
import { text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import type { Clients } from "./clients.ts";
import { listOf } from "./requests.ts";

/** The event of an append. */
interface Written {
  readonly revision: number;
  readonly version: number;
  /** Together with the revision, this is the id of the transaction. */
  readonly home: number | undefined;
}

/** A comparison is false only if a list has grown, by a transaction that had begun by then. */
function checkDeclined({ declined, history }: Clients, lists: Lists): void {
  const calls = new Map(
    history.flatMap(({ call, steps }) =>
      steps.flatMap((step) => (step.type === "append" ? [[step.element, call] as const] : [])),
    ),
  );
  for (const { name, compared, return: returned } of declined) {
    const hasRival = compared.some((step) => {
      const next = step.type === "read" ? lists.get(step.key)?.[step.list.length] : undefined;
      return (calls.get(next ?? "") ?? Infinity) < returned;
    });
    check(hasRival, "answers are true", () => `${name} has failed without a rival`);
  }
}

/** Observes all replicas, and compares their changes with the answers that clients have got. */
export class Checks {
  /** By element. */
  readonly #written = new Map<string, Written>();

  /** Whether all events of transactions name their home. Older feature levels do not. */
  readonly #namesHomes: boolean;

  constructor(namesHomes: boolean) {
    this.#namesHomes = namesHomes;
  }

  onChanges({ events }: ShardChanges): void {
    for (const { key, record, previous, revision, home } of events) {
      const grows = revision >= (previous?.modRevision ?? 0);
      check(grows, "revisions of a key grow", () => `${text(key)} steps back to ${revision}`);
      // A job that returns to its queue gets a new revision for the same value.
      if (record !== null && record.value.length !== previous?.value.length) {
        const element = listOf(record).at(-1) ?? "";
        const first = this.#written.get(element) ?? { revision, version: record.version, home };
        this.#written.set(element, first);
        const isSame = first.revision === revision && first.version === record.version;
        check(isSame, "applied once", () => `${element} is appended to ${text(key)} again`);
      }
    }
  }

  /** Checks the whole history. `final` has the lists and the jobs that are left. */
  checkHistory(clients: Clients, lists: Lists, jobs: Lists): void {
    const problems = checkSerializable(clients.history, lists);
    check(problems.length === 0, "strictly serializable", () => problems.join("; "));
    checkDeclined(clients, lists);
    this.#checkEvents(clients);
    for (const [job, results] of clients.jobs) {
      const { length } = results.filter((element) => this.#written.has(element));
      const isLeft = jobs.get(job)?.length !== 0;
      const wanted = Number(results.length > 0 && !isLeft);
      check(length === wanted, "a job ends with one result", () => `${job} has ${length}`);
    }
  }

  #checkEvents({ appends, tokens }: Clients): void {
    const names = new Map<string, string>();
    for (const [name, own] of Map.groupBy(appends, ([, each]) => each.name)) {
      const events = own.map(([element]) => this.#written.get(element));
      const ids = new Set(events.map((event) => event && `${event.home}-${event.revision}`));
      const [id = name] = ids;
      const hasHome =
        !this.#namesHomes ||
        own.length === 1 ||
        events.every((event) => !event || event.home !== undefined);
      const isOwn = events[0]?.home === undefined || !names.has(id);
      check(
        ids.size === 1 && hasHome && isOwn,
        "one revision and id",
        () => `${name}: ${[...ids].join()}`,
      );
      names.set(id, name);
    }
    for (const [element, { name, answer, fence }] of appends) {
      const event = this.#written.get(element);
      const isTrue =
        !answer || (answer.revision === event?.revision && answer.version === event.version);
      check(isTrue, "answers are true", () => `${name}: ${JSON.stringify([answer, event])}`);
      const later = fence && tokens.get(text(fence.lock))?.filter((token) => token > fence.token);
      const holds = !event || !later || later.every((token) => token > event.revision);
      check(holds, "fences hold", () => `${name} has written after one of ${later?.join()}`);
    }
  }
}
