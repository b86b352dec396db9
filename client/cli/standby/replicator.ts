/**
 * The replicator, `flotilla restore --follow`, keeps a standby at the newest point of its target.
 * Each round reads the standby's position, plans a step from the target, and applies it. The
 * position is stored in the standby, so the command can be killed at any time. A promotion takes
 * the standby over, applies the remaining steps in the same way, and then opens it.
 */
import { counted } from "../../../cluster/plural.ts";
import type { RestorePoint } from "../../../storage/backup/continuous/points.ts";
import { allKeysOf } from "../../../storage/backup/records/counts.ts";
import { hasCode as hasFault } from "../../../storage/backup/targets/backup-error.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import { NamespaceAdmin } from "../../calls/admin/namespaces.ts";
import { FlotillaError, hasCode } from "../../base/errors.ts";
import { describeFailure, Exit, exitCodes, isUnchanged, refusal } from "../base/failure.ts";
import {
  contentOf,
  isDrill,
  isOwn,
  nextAction,
  type ReplicatorPhase,
  reasonToStepAside,
  roles,
  type DecodedStandby,
  stateOf,
} from "./replicator-states.ts";
import { refuseIfRecorded, storeRecord } from "./promotion-record.ts";
import { type StandbyChange, StandbyDifference } from "./changes.ts";
import { pollMs, type PreparedStep, type StandbySource } from "./source.ts";
import {
  isWhole,
  type StandbyPosition,
  promotionBehindRefusal,
  type Standby,
  StandbyClient,
  type StandbyClientOptions,
} from "./standby-client.ts";
import { noteUngrouped } from "../restore/sender.ts";
import { bodyOf } from "../restore/whole.ts";
import { asExit } from "../backup/arguments.ts";

/** The dependencies of `Replicator`, which a simulator can replace. */
export interface ReplicatorOptions extends StandbyClientOptions {
  /** Calls `use` with a backup of the point. */
  readonly withPoint: <T>(point: RestorePoint, use: (backup: Backup) => Promise<T>) => Promise<T>;
  readonly sleep: (ms: number) => Promise<void>;
  readonly note: (text: string) => void;
  /** Receives the standby whenever this command has brought it to a whole state. */
  readonly onState: (standby: Standby) => void;
  /** Receives what a replicator waits for after each round, or null. */
  readonly onRound?: (obstacle: string | null) => void;
  /** Whether a new replicator waits for a target that has nothing to follow yet. */
  readonly awaitsBackup?: boolean;
}

/** The options of `flotilla promote`. */
export interface Promotion<Result> {
  /** Opens the target. Null promotes the state that the standby has. */
  readonly source: ((standby: Standby) => Promise<StandbySource>) | null;
  readonly allowsOlder: boolean;
  readonly recoversAdministrator: boolean;
  /** Throws if `finish` would refuse the users that the standby keeps. */
  readonly check: () => Promise<unknown>;
  /** Is called before the promotion changes anything. */
  readonly onSource?: (source: StandbySource, standby: Standby) => Promise<void>;
  /** Throws unless a switchover may open the standby. Resolves to the number of the closure. */
  readonly confirm?: (run: string) => Promise<number>;
  readonly finish: (run: string, outline: Uint8Array) => Promise<Result>;
}

/** Pauses after a round, after one that has failed, and after a difference that has failed. */
const pausesMs = { poll: pollMs, failure: 3000, difference: 30_000 };
const heartbeatMs = 5000;
/** How often a promotion tries to take a standby over between two steps, and its pause. */
const takeOvers = { count: 50, pauseMs: 100 };

/** Ends the replicator. After most other errors, it tries again. */
class FatalError extends Error {}

/** Ends a replicator whose work is done. */
export class Promoted extends FatalError {}

/** Runs the rounds of `flotilla restore --follow`, and the steps of a promotion. */
export class Replicator {
  readonly #options: ReplicatorOptions;
  readonly #client: StandbyClient;
  #phase: ReplicatorPhase = "starting";
  /** The pause if this round fails for a lasting reason. A difference is costly to repeat. */
  #retryMs = pausesMs.failure;
  /** The last reason for which a promotion would ask for a choice, or "". */
  #ambiguity = "";
  /** The moment of the first state without keys that a successor has offered. */
  #emptyAtMs: number | null = null;

  constructor(options: ReplicatorOptions) {
    this.#options = options;
    this.#client = new StandbyClient(options);
  }

  /** Makes an empty cluster a standby, or continues one. Never resolves. */
  async follow(source: StandbySource): Promise<never> {
    const { sleep, note, caller } = this.#options;
    for (let reported = ""; ;) {
      let pauseMs = pausesMs.poll;
      const obstacle = await this.#round(source).catch(async (error: unknown) => {
        const { code, text } = describeFailure(asExit(error));
        const lacksBackup = code === exitCodes.notFound && !(error instanceof FlotillaError);
        const isStarting = this.#phase === "starting";
        const mayWait = this.#options.awaitsBackup || this.#client.switched !== null;
        if (lacksBackup && isStarting && mayWait) {
          pauseMs = pausesMs.failure;
          return `Waiting: ${text}`;
        }
        if (!isStarting && isDenied(error) && (await promotionBehindRefusal(caller)) !== null) {
          throw new Promoted(
            "The standby has been promoted. It now has the users of its source, and refuses this command.",
          );
        }
        if (isStarting || isFinal(error) || caller.closing.aborted) {
          throw error instanceof FatalError || isStarting ? error : await this.#withState(error);
        }
        // The next round finds out who has taken the standby.
        if (hasCode(error, "cluster_refuses") && (await this.#isTaken())) {
          return null;
        }
        const mayPass = code === exitCodes.unavailable || hasFault(error, "target");
        pauseMs = mayPass ? pausesMs.failure : this.#retryMs;
        return `Trying again: ${(await this.#withState(error)).message}`;
      });
      if (obstacle !== null && obstacle !== reported) {
        note(obstacle);
      }
      this.#options.onRound?.(obstacle);
      reported = obstacle ?? "";
      this.#retryMs = pausesMs.failure;
      if (this.#phase !== "starting") {
        this.#phase = pauseMs > pausesMs.poll ? "failing" : "following";
      }
      await sleep(pauseMs);
    }
  }

  #stateOf(standby: Standby): DecodedStandby {
    return stateOf(standby, this.#options.name, this.#client.run);
  }

  #isTaken(): Promise<boolean> {
    const isOthers = (standby: Standby | null) =>
      standby === null || !isOwn(this.#stateOf(standby));
    return this.#client.read().then(isOthers, () => false);
  }

  /** Brings the standby up to date. Resolves to what it waits for, or to null. */
  async #round(source: StandbySource): Promise<string | null> {
    let standby = (await this.#client.read()) ?? (await this.#begin(source));
    for (;;) {
      const reason = this.#reasonToYield(standby);
      if (reason !== null) {
        return `Waiting while ${reason}.`;
      }
      // A command with a wrong target or key fails here, and so leaves another replicator alone.
      const plan = await source.plan(standby);
      const isMoved = standby.target !== source.name;
      const action = nextAction(this.#stateOf(standby), this.#phase, plan, isMoved);
      switch (action.type) {
        case "refuse":
          throw refusal(action.reason, exitCodes.notFound);
        case "wait":
          return `Waiting: ${action.reason}.\n${stateText(standby)}`;
        case "hold":
          await this.#client.reportDivergence(standby);
          return `Waiting: ${action.reason}.\n${stateText(standby)}`;
        case "confirm":
          await this.#confirm(source, standby, action.atMs);
          await this.#warnOfAmbiguity(source, standby);
          return null;
        case "apply":
          standby = await this.#applyPlan(source, standby, action.plan);
          break;
        case "takeOver":
          if (plan.type === "current") {
            await source.outlineAt(standby);
          }
          standby = await this.#takeOver((now) => this.#reasonToYield(now) === null);
          if (this.#stateOf(standby).holder === "self" && isWhole(standby)) {
            this.#options.onState(standby);
          }
      }
    }
  }

  async #warnOfAmbiguity(source: StandbySource, standby: Standby): Promise<void> {
    const reason = await source.ambiguity(standby);
    if (reason && this.#ambiguity === "") {
      this.#options.note(
        `Warning: the standby stays in ${standby.chain}, but \`flotilla promote\` would refuse: ${reason}`,
      );
    }
    this.#ambiguity = reason ?? this.#ambiguity;
  }

  /** Returns null unless another command has the standby. Throws if this replicator must end. */
  #reasonToYield(standby: Standby): string | null {
    const stepAside = reasonToStepAside(this.#stateOf(standby), this.#phase);
    if (stepAside?.type === "end") {
      throw new FatalError(stepAside.reason);
    }
    return stepAside?.reason ?? null;
  }

  /** Takes the standby over as soon as it fits. Resolves to it, also if it never does. */
  async #takeOver(fits: (standby: Standby) => boolean, tries = 1): Promise<Standby> {
    for (let left = takeOvers.count; ; await this.#options.sleep(takeOvers.pauseMs)) {
      const standby = (await this.#client.read()) ?? throwNoStandby(this.#client);
      if (!fits(standby)) {
        if (--tries <= 0) {
          return standby;
        }
        continue;
      }
      try {
        const own = await this.#client.takeOver(standby);
        this.#phase = this.#phase === "starting" ? "following" : this.#phase;
        return own;
      } catch (error) {
        if (!hasCode(error, "cluster_refuses") || --left === 0) {
          throw error;
        }
      }
    }
  }

  /** Loads the newest point into an empty cluster, or into the former source of a switchover. */
  async #begin(source: StandbySource): Promise<Standby> {
    const client = this.#client;
    const { switched } = client;
    if (this.#phase !== "starting") {
      throwNoStandby(client);
    }
    const point = await (switched ? source.newestAfter(switched) : source.newest(client.clusterId));
    return this.#options.withPoint(point, async (backup) => {
      if (switched && allKeysOf(backup.manifest.counts) === 0) {
        this.#requireNewSignOfLife(point);
      }
      const whole = await StandbyDifference.find(backup, async function* () {}, []);
      await client.begin(whole);
      // The namespaces of a former source are not being loaded, so the first step deletes them.
      const change = switched
        ? await StandbyDifference.find(backup, (what) => client.list(what), [])
        : whole;
      const after = await source.positionOf(point);
      const load = () =>
        this.#apply(source, change, { ...after, applied: 0 }, after, switched !== null);
      return this.#withHeartbeats(load).finally(
        () => (this.#phase = client.hasChanged ? "following" : "starting"),
      );
    });
  }

  /**
   * The successor was empty before it became a standby, and may have had higher revisions then.
   * That history has ended, so an empty state counts only if it gives a new sign of life.
   */
  #requireNewSignOfLife({ atMs }: RestorePoint): void {
    if ((this.#emptyAtMs ??= atMs) === atMs) {
      const text =
        "the newest state of the successor has no keys, and may be from before its promotion.";
      throw new Exit(exitCodes.notFound, text);
    }
  }

  async #applyPlan(
    source: StandbySource,
    standby: Standby,
    plan: Extract<PreparedStep, { type: "segments" | "gap" }>,
  ): Promise<Standby> {
    const { note, withPoint, caller } = this.#options;
    const client = this.#client;
    if (plan.type === "segments") {
      const { last, revision, stamp, change } = plan;
      const during = { ...standby, applying: last, stamp };
      const end = { ...during, applied: last, revision };
      return this.#withHeartbeats(() => this.#apply(source, change, during, end, isWhole(standby)));
    }
    const { point, reason } = plan;
    const after = await source.positionOf(point, standby.chain);
    this.#retryMs = pausesMs.difference;
    point.warnings.forEach((warning) => note(`Warning: ${warning}`));
    let change: StandbyDifference | undefined;
    const apply = async (backup: Backup): Promise<Standby> => {
      const namespaces = (await new NamespaceAdmin(caller).list()).map(({ name }) => name);
      change = await StandbyDifference.find(backup, (what) => client.list(what), namespaces);
      return this.#apply(source, change, { ...after, applied: 0 }, after, isWhole(standby));
    };
    const done = await this.#withHeartbeats(() =>
      withPoint(point, apply).catch(async (error: unknown) => {
        const isOfFiles = change === undefined && !(error instanceof FlotillaError);
        // The next plan passes over the damage.
        return isOfFiles && (await source.findsDamage(point)) ? null : Promise.reject(error);
      }),
    );
    this.#retryMs = pausesMs.failure;
    if (done !== null && change !== undefined) {
      const { added, replaced, deleted, untouched } = change.counts;
      const why = isWhole(standby)
        ? `No segments lead to the newest point (${reason})`
        : "The standby had no whole state";
      note(
        `${why}, so the difference was applied: ${counted(added, "key")} added, ${replaced} replaced, ${deleted} deleted and ${untouched} untouched.`,
      );
    }
    return done ?? standby;
  }

  async #apply(
    source: StandbySource,
    change: StandbyChange,
    during: StandbyPosition,
    after: StandbyPosition,
    wasWhole: boolean,
  ): Promise<Standby> {
    const client = this.#client;
    const { standby, ungrouped } = await client.apply(change, source.name, during, after, wasWhole);
    source.remember(after, change.outline);
    noteUngrouped(ungrouped, this.#options.note);
    this.#options.onState(standby);
    return standby;
  }

  /** Reports that the source still had the state of the standby at a time. */
  async #confirm(source: StandbySource, standby: Standby, atMs: number | null): Promise<Standby> {
    const outline = await source.outlineAt(standby);
    if (outline === null) {
      await this.#client.heartbeat();
      return standby;
    }
    const dated = outline.map((it) =>
      it.type === "begin" ? { ...it, takenAtMs: atMs ?? it.takenAtMs } : it,
    );
    return this.#client.confirm(standby, source.name, dated);
  }

  /** Sends heartbeats during long work, unless it keeps failing and must raise an alert. */
  async #withHeartbeats<T>(work: () => Promise<T>): Promise<T> {
    const state = { isOver: this.#phase === "failing" };
    const heartbeat = async (): Promise<void> => {
      await this.#options.sleep(heartbeatMs);
      while (!state.isOver) {
        await this.#client.heartbeat().catch(() => {});
        await this.#options.sleep(heartbeatMs);
      }
    };
    heartbeat().catch(() => {});
    return work().finally(() => (state.isOver = true));
  }

  /** Brings a standby to the newest point, and opens it. After a failure, it stays a standby. */
  async promote<Result>(
    promotion: Promotion<Result>,
  ): Promise<{ standby: Standby; result: Result }> {
    const client = this.#client;
    const found = await client.read();
    if (found === null) {
      throw refusal("this cluster is no standby; see `flotilla restore TARGET --follow`");
    }
    const isForDrill = isDrill(this.#options.name);
    if (!found.needs_records && isDrill(found.run) !== isForDrill) {
      throw refusal(`another kind of promotion has begun: run \`${commandOf(found)}\` again`);
    }
    const record: { withdraw?: () => Promise<void> } = {};
    try {
      await promotion.check();
      const needsSource = found.needs_records || !found.has_users;
      const source = needsSource ? await this.#sourceOf(found, promotion) : null;
      if (source !== null && isForDrill) {
        await refuseIfRecorded(source, found, client.clusterId);
      }
      if (source !== null) {
        await promotion.onSource?.(source, found);
      }
      let standby = await this.#takeOver((it) => source !== null || isWhole(it), takeOvers.count);
      if (this.#stateOf(standby).holder !== "self") {
        throw new Error(
          "without its target, a standby that is in the middle of a change cannot be completed",
        );
      }
      return await this.#withHeartbeats(async () => {
        if (source !== null && standby.needs_records) {
          standby = await this.#reachNewest(source, standby, promotion.allowsOlder);
        }
        const outline =
          source === null || standby.has_users ? null : await source.outlineAt(standby);
        const { run, clusterId } = client;
        const closing = await promotion.confirm?.(run);
        // A run that has begun to open the standby has already stored the record.
        if (standby.needs_records && !isForDrill) {
          const opening = { run, clusterId, standby: { ...standby, target: found.target }, source };
          record.withdraw = await storeRecord(opening, this.#options.note, closing);
        }
        const result = await promotion.finish(run, bodyOf(outline ?? []));
        return { standby, result };
      });
    } catch (error) {
      await this.#release(record.withdraw).catch(() => {});
      throw await this.#withState(error);
    }
  }

  /** Opens the target of a promotion, if it has one. Throws if the promotion could not use it. */
  async #sourceOf(standby: Standby, promotion: Promotion<unknown>): Promise<StandbySource | null> {
    if (promotion.source === null) {
      if (!standby.has_users && !promotion.recoversAdministrator && isWhole(standby)) {
        throw new Error(
          "only the target has the users of this state. To open it without them, add --recover-administrator",
        );
      }
      return null;
    }
    try {
      const source = await promotion.source(standby);
      if (standby.needs_records) {
        await source.planPromotion(standby, promotion.allowsOlder);
      }
      return source;
    } catch (error) {
      const advice = "If the target is gone for good, add --without-target.";
      throw hasFault(error, "target")
        ? new Error(`${error.message}\n${advice}`, { cause: error })
        : error;
    }
  }

  async #reachNewest(
    source: StandbySource,
    start: Standby,
    allowsOlder: boolean,
  ): Promise<Standby> {
    for (let standby = start; ;) {
      const plan = await source.planPromotion(standby, allowsOlder);
      if (plan.type === "blocked") {
        this.#acceptOlder(plan.reason, allowsOlder);
        return standby.has_users ? standby : this.#confirm(source, standby, null);
      }
      if (plan.type === "current") {
        return this.#confirm(source, standby, plan.atMs);
      }
      standby = await this.#applyPlan(source, standby, plan);
      if (plan.type === "gap" && plan.point.chain === null) {
        if (plan.point.isOutdated === true) {
          this.#acceptOlder("no later base can be restored", allowsOlder);
        }
        return standby;
      }
    }
  }

  #acceptOlder(reason: string, allowsOlder: boolean): void {
    const text = `the source has gone on after this state: ${reason}.`;
    if (!allowsOlder) {
      throw new Error(`${text}\nTo open the standby without those writes, add --allow-older.`);
    }
    this.#options.note(`Warning: ${text}`);
  }

  /** Hands a standby that this command has taken back to its replicator. It cannot open then. */
  async #release(onReleased?: () => Promise<void>): Promise<void> {
    const standby = await this.#client.read();
    if (standby?.needs_records && isOwn(this.#stateOf(standby))) {
      const name = this.#options.name.replace(roles.promotion, roles.free);
      const { needs_records: isClosed } = await this.#client.takeOver(standby, name);
      if (isClosed) {
        await onReleased?.();
      }
    }
  }

  /** Returns a failure that says what the standby has now. */
  async #withState(error: unknown): Promise<Exit> {
    const failure = asExit(error);
    const { code, text } = describeFailure(failure);
    const state = await this.#client
      .read()
      .then(stateText, () => "`flotilla status` shows the state of the standby.");
    return new Exit(code, `${text}\n${state}`, {
      isUnchanged: isUnchanged(failure) && !this.#client.hasChanged,
    });
  }
}

function stateText(standby: Standby | null): string {
  if (standby === null) {
    return "The cluster is no standby any more; see `flotilla status`.";
  }
  const { chain, applied, applying } = standby;
  const part = "The standby is closed, and not whole: it has only a part of";
  return {
    opening: `The standby has begun to open: run \`${commandOf(standby)}\` again.`,
    whole: `The standby is closed, and has the whole state of ${standby.point_at}.`,
    partial: `${part} the segments ${applied + 1} to ${applying} of ${chain}.`,
    unknown: `${part} the state at ${chain}/${applying}.`,
  }[contentOf(standby)];
}

/** Returns whether a failure needs the operator, so that a replicator must not hide it. */
function isFinal(error: unknown): boolean {
  const isWrongCluster = hasCode(error, "wrong_cluster");
  return error instanceof FatalError || isWrongCluster || isDenied(error) || hasFault(error, "key");
}

function isDenied(error: unknown): boolean {
  return error instanceof FlotillaError && (error.status === 401 || error.status === 403);
}

function throwNoStandby({ isPromoted }: StandbyClient): never {
  if (isPromoted) {
    throw new Promoted("The cluster is no standby any more: `flotilla promote` has opened it.");
  }
  throw new FatalError(
    "the cluster is no standby any more: `flotilla promote` or `flotilla restore --abandon` has opened it",
  );
}

/** Returns the command that completes the promotion of a standby. */
function commandOf({ run }: Standby): string {
  return isDrill(run) ? "flotilla promote --drill" : "flotilla promote";
}
