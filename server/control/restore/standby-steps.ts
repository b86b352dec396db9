import { type FeatureLevel, hasFeature } from "../../../cluster/feature-level.ts";
import {
  type BackupRecord,
  blockOf,
  decodeBlock,
} from "../../../storage/backup/records/records.ts";
import { isWhole, type RestoreMark } from "../../../storage/commands/restore-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import {
  type ContentsPage,
  type ContentsRequest,
  placeOf,
  type RestoreSize,
  type StandbyRequest,
  type StandbyState,
} from "../../base/api/restores.ts";
import type { RequestContext } from "../../base/api/service.ts";
import type { WritingContext } from "../../base/api/writes.ts";
import { requireFeature } from "../../data/keyspace/shard-rules.ts";
import type { Router } from "../../routing/router.ts";
import type { RestoreAttempts } from "./attempts.ts";
import type { RestoreMarks } from "./marks.ts";
import type { NamespaceLoader } from "./namespace-loader.ts";
import { NamespaceWork } from "./namespace-work.ts";
import { noRun, standbyMark } from "./next-mark.ts";
import { requireSettingsFeature } from "./outline.ts";
import { ShardWork } from "./shard-work.ts";

/** The dependencies of `StandbySteps`. */
export interface StandbyStepsOptions
  extends Pick<RestoreMarks, "read">, Pick<RestoreAttempts, "change" | "continue"> {
  readonly router: Router;
  readonly namespaces: NamespaceLoader;
  readonly users: () => Uint8Array;
  readonly era: () => number;
  readonly jumpLevel: () => FeatureLevel;
  readonly wallClock: () => number;
  readonly checkCapacity: (size: RestoreSize) => Promise<void>;
}

const userTypes: ReadonlySet<string> = new Set(["access", "role", "user"]);

/** Makes the steps of a standby; see README.md. */
export class StandbySteps {
  readonly #options: StandbyStepsOptions;

  constructor(options: StandbyStepsOptions) {
    this.#options = options;
  }

  /** The records that a promotion needs if it brings none. Empty if they are unknown. */
  get users(): readonly BackupRecord[] {
    return decodeBlock(Buffer.from(this.#options.users()));
  }

  /** Resolves to null if the cluster is no standby. */
  async state(): Promise<StandbyState | null> {
    return this.#stateOf(await this.#options.read());
  }

  /** Lists what the standby has. */
  async contents(request: ContentsRequest, context: RequestContext): Promise<ContentsPage> {
    const { router, namespaces, era } = this.#options;
    requireFeature(router, "standby_steps", "the difference of a standby");
    await this.#options.continue(request.run, []);
    // A recovery may have lost chunks of a value whose key it has kept.
    return request.namespace === null
      ? new ShardWork(router, context).contents(request, era() === 0)
      : new NamespaceWork(namespaces, context).contents(request.namespace, request.cursor.start);
  }

  #stateOf(mark: RestoreMark | null): StandbyState | null {
    const place = placeOf(mark);
    const needsRecords = mark?.phase !== "opening";
    const hasUsers = this.#options.users().length > 0;
    return place && { ...place, run: mark?.run || noRun, needsRecords, hasUsers };
  }

  /** Checks a step, records it in the mark, and makes all shards refuse the steps before it. */
  async make(asked: StandbyRequest, context: WritingContext): Promise<StandbyState> {
    const { router, read, change, era, wallClock, checkCapacity } = this.#options;
    const { run, previousRun, outline, size } = asked;
    requireFeature(router, previousRun === null ? "standby" : "standby_steps", "a standby");
    requireSettingsFeature(router, outline);
    if (asked.hasDiverged || asked.place?.stamp !== undefined) {
      requireFeature(router, "standby_descent", "the stamp or the divergence of a standby");
    }
    const namespaces = new NamespaceWork(this.#options.namespaces, context);
    const isReport = previousRun === null ? asked.place !== null : previousRun === run;
    const place = isReport || previousRun === null ? null : asked.place;
    // They are found before the mark is read, so a late request finds none of a later step.
    const unwanted = place === null ? [] : await namespaces.unwanted(outline);
    const isNew = (await read())?.run !== run;
    if (isNew && size !== undefined && size.diskBytes > 0) {
      await checkCapacity(size);
    }
    const mustCount = isNew && place !== null && isWhole(place);
    const defect = mustCount
      ? await namespaces.checkAll(outline).then(() => null, asRefusal)
      : null;
    // Only a difference mends a state that its segments have not made whole.
    const request = defect && place ? { ...asked, place: { ...place, applied: 0 } } : asked;
    const markOptions = { era: era(), atMs: wallClock(), level: this.#options.jumpLevel() };
    const mark = await change(
      (now) => standbyMark(now, request, markOptions),
      this.#usersAfter(request),
      context.writes,
    );
    if (!isReport && mark.phase === "loading") {
      await namespaces.delete(unwanted);
      const shards = new ShardWork(router, context);
      await shards.stage(mark, "loading");
      // A difference may take writes back, whose retries must not be told that they were applied.
      if (place?.applied === 0 && hasFeature(router.table.featureLevel, "fed_answers")) {
        await shards.discardAnswers(mark);
      }
      if (hasFeature(router.table.featureLevel, "standby_steps")) {
        await namespaces.fence(mark.attempt);
      }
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
    // A replicator of release 0.3.0 sends no users, so those that are kept go out of date.
    const records = previousRun === null ? [] : outline.filter(({ type }) => userTypes.has(type));
    const users = Buffer.concat(records.map(blockOf));
    return users.equals(this.#options.users()) ? {} : { users };
  }
}

function asRefusal(error: unknown): ServiceError {
  if (error instanceof ServiceError && error.code === "cluster_refuses") {
    return error;
  }
  throw error;
}
