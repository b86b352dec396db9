/**
 * A standby moves from one state of its source to the next in steps. Each step has a new run and a
 * higher attempt. It is recorded in the mark first, and then all shards are told to refuse earlier
 * attempts. So a late request of an earlier step cannot change the standby.
 */
import { blockOf } from "../../../storage/backup/records/records.ts";
import { isWhole, type RestoreMark } from "../../../storage/commands/restore-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import {
  type ContentsPage,
  type ContentsRequest,
  placeOf,
  type StandbyRequest,
  type StandbyState,
} from "../../base/api/restores.ts";
import type { RequestContext } from "../../base/api/service.ts";
import type { WritingContext } from "../../base/api/writes.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { RestoreAttempts } from "./attempts.ts";
import { checkCapacityOf } from "./capacity.ts";
import { readMark, recoveryEra } from "./marks.ts";
import type { NamespaceLoader } from "./namespace-loader.ts";
import { NamespaceWork } from "./namespace-work.ts";
import { noRun, standbyMark } from "./next-mark.ts";
import { ShardWork } from "./shard-work.ts";

const userTypes: ReadonlySet<string> = new Set(["access", "role", "user"]);

/** Serves the requests of the replicator, and those with which a promotion catches up. */
export class StandbySteps {
  readonly #core: NodeCore;
  readonly #loader: NamespaceLoader;
  readonly #attempts: RestoreAttempts;

  constructor(core: NodeCore, loader: NamespaceLoader, attempts: RestoreAttempts) {
    this.#core = core;
    this.#loader = loader;
    this.#attempts = attempts;
  }

  /** Resolves to null if the cluster is no standby. */
  async state(): Promise<StandbyState | null> {
    return this.#stateOf(await readMark(this.#core));
  }

  /** Lists what the standby has. */
  async contents(request: ContentsRequest, context: RequestContext): Promise<ContentsPage> {
    const { router } = this.#core;
    await this.#attempts.continue(request.run, []);
    // A recovery may have lost chunks of a value whose key it has kept.
    return request.namespace === null
      ? new ShardWork(router, context).contents(request, recoveryEra(this.#core) === 0)
      : new NamespaceWork(this.#loader, context).contents(request.namespace, request.cursor.start);
  }

  #stateOf(mark: RestoreMark | null): StandbyState | null {
    const place = placeOf(mark);
    const needsRecords = mark?.phase !== "opening";
    const hasUsers = this.#core.meta.standbyUsers.length > 0;
    return place && { ...place, run: mark?.run || noRun, needsRecords, hasUsers };
  }

  /** Checks a step, records it in the mark, and makes all shards refuse the steps before it. */
  async make(asked: StandbyRequest, context: WritingContext): Promise<StandbyState> {
    const { router, env } = this.#core;
    const { run, previousRun, outline, size } = asked;
    const namespaces = new NamespaceWork(this.#loader, context);
    const isReport = previousRun === run;
    const place = isReport ? null : asked.place;
    // The namespaces are listed before the mark is read, so a late request cannot delete those of a
    // later step.
    const unwanted = place === null ? [] : await namespaces.unwanted(outline);
    const isNew = (await readMark(this.#core))?.run !== run;
    if (isNew && size !== undefined && size.diskBytes > 0) {
      await checkCapacityOf(this.#core, size);
    }
    const mustCount = isNew && place !== null && isWhole(place);
    const defect = mustCount
      ? await namespaces.checkAll(outline).then(() => null, asRefusal)
      : null;
    // If the segments have left a namespace incomplete, only a difference can repair it.
    const request = defect && place ? { ...asked, place: { ...place, applied: 0 } } : asked;
    const markOptions = { era: recoveryEra(this.#core), atMs: env.wallClock() };
    const mark = await this.#attempts.change(
      (now) => standbyMark(now, request, markOptions),
      this.#usersAfter(request),
      context.writes,
    );
    if (!isReport && mark.phase === "loading") {
      await namespaces.delete(unwanted);
      const shards = new ShardWork(router, context);
      await shards.stage(mark, "loading");
      // A difference may take writes back, whose retries must not be told that they were applied.
      if (place?.applied === 0) {
        await shards.discardAnswers(mark);
      }
      await namespaces.fence(mark.attempt);
    }
    if (defect !== null) {
      throw defect;
    }
    return this.#stateOf(mark) as StandbyState;
  }

  /** Returns the users that the meta shard must keep, unless it has them. */
  #usersAfter({ run, previousRun, place, outline }: StandbyRequest): { users?: Uint8Array } {
    if (place === null || !isWhole(place) || previousRun === run) {
      return {};
    }
    const records = outline.filter(({ type }) => userTypes.has(type));
    const users = Buffer.concat(records.map(blockOf));
    return users.equals(this.#core.meta.standbyUsers) ? {} : { users };
  }
}

function asRefusal(error: unknown): ServiceError {
  if (error instanceof ServiceError && error.code === "cluster_refuses") {
    return error;
  }
  throw error;
}
