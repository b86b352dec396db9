import type { ShardId } from "../../../cluster/types.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { RestoreMark } from "../../../storage/commands/restore-commands.ts";
import type {
  ClosureRequest,
  ContentsPage,
  ContentsRequest,
  NamespaceLoadRequest,
  PrefixRestoreRequest,
  RestoreBegun,
  RestoreCounts,
  RestoreRequest,
  Restores,
  StandbyRequest,
  StandbyState,
} from "../../base/api/restores.ts";
import type { RequestContext } from "../../base/api/service.ts";
import { WriteTracker, type WritingContext } from "../../base/api/writes.ts";
import type { NamespaceDirectory } from "../../data/namespaces/directory.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { eventOf, RestoreMarks } from "./marks.ts";
import { type NamespaceLoader, namespaceLoaderOf } from "./namespace-loader.ts";
import { levelOfJump } from "./outline.ts";
import { PrefixRestore } from "./prefix-restore.ts";
import { checkCapacity } from "./capacity.ts";
import { Settlement } from "./settlement.ts";
import { StandbySteps } from "./standby-steps.ts";
import { Closures } from "./closures.ts";
import type { Closure } from "../../../storage/commands/closure.ts";
import { NamespaceRestore } from "./namespace-restore.ts";
import { WholeRestore, type WholeRestoreOptions } from "./whole-restore.ts";
import { RestoreAttempts } from "./attempts.ts";

/** The longest wait for a look at the target. */
const pollMs = 5000;

/** Continuous backup, whose rounds look for a promotion if the cluster has been away. */
interface Archive {
  flush(deadlineMs: number): Promise<unknown>;
}

/** Builds the parts of this folder, and passes each request to one of them. */
export class Restorer implements Restores<RequestContext> {
  readonly settlement: Settlement;
  readonly closures: Closures;
  readonly #options: WholeRestoreOptions;
  readonly #archive: Archive;
  readonly #whole: WholeRestore;
  readonly #namespaces: NamespaceRestore;
  readonly #steps: StandbySteps;
  readonly #prefixes: PrefixRestore;

  constructor(
    core: NodeCore,
    namespaces: NamespaceDirectory,
    admin: NamespaceLoader["admin"],
    archive: Archive,
  ) {
    this.#archive = archive;
    const { env, meta, router, access, loads, replicas } = core;
    const options: WholeRestoreOptions = {
      ...env,
      router,
      namespaces: namespaceLoaderOf(core, namespaces, admin),
      map: () => meta.map,
      recovery: () => meta.recovery,
      mark: () => meta.restore,
      closure: () => meta.closure,
      promotions: () => meta.backups.promotions?.known ?? [],
      jumpLevel: () => levelOfJump(core, meta.map?.nodes.map(({ id }) => id) ?? []),
      reconfigurations: () => meta.reconfigurations,
      leadsMeta: meta.isLedHere,
      propose: meta.propose,
      catchUp: () => access.catchUp(),
      access: () => access.state,
      users: () => meta.standbyUsers,
      standbyUsers: () => this.#steps.users,
      loads: () => loads.all(),
      keyDeadlineBytesMax: replicas.keyDeadlineBytesMax,
      limits: env.config,
    };
    core.signals.on("restore", (mark, before) => {
      const event = eventOf(mark, before);
      if (event !== null) {
        env.onEvent(event);
      }
    });
    this.#options = options;
    const marks = new RestoreMarks(options);
    this.closures = new Closures(core, options.namespaces);
    this.settlement = new Settlement(options);
    const attempts = new RestoreAttempts(options, marks, this.settlement);
    this.#whole = new WholeRestore(options, attempts);
    this.#namespaces = new NamespaceRestore(options, marks, attempts);
    this.#steps = new StandbySteps({
      ...options,
      read: () => marks.read(),
      change: (...words) => attempts.change(...words),
      continue: (...words) => attempts.continue(...words),
      era: () => this.settlement.era,
      checkCapacity: async (size) =>
        checkCapacity(size, router.table, await loads.all(), options.keyDeadlineBytesMax),
    });
    this.#prefixes = new PrefixRestore(options, marks);
  }

  /** Follows recoveries. Must be called with each tick. */
  tick(): void {
    const hasMap = this.#options.map() !== null;
    this.#prefixes.tick(hasMap ? this.settlement.era : null);
    if (hasMap) {
      this.settlement.tick();
      this.closures.tick();
    }
  }

  get mark(): RestoreMark | null {
    return this.#options.mark();
  }

  get closure(): Closure | null {
    return this.#options.closure();
  }

  readClosure(): Promise<Closure | null> {
    return this.closures.read();
  }

  async changeClosure(request: ClosureRequest, context: RequestContext): Promise<Closure> {
    // Otherwise a cluster that has just started would close right after the operator's word.
    if (request.action === "overrule" || request.action === "force_open") {
      const nowMs = this.#options.clock();
      await this.#archive.flush(nowMs + Math.min(pollMs, (context.deadlineMs - nowMs) / 2));
    }
    return writing(context, (it) =>
      request.action === "overrule"
        ? this.closures.overrule(it)
        : this.closures.change(request, it),
    );
  }

  begin(request: RestoreRequest, context: RequestContext): Promise<RestoreBegun> {
    return writing(context, (it) => this.#whole.begin(request, it));
  }

  load(
    run: string,
    records: readonly BackupRecord[],
    context: RequestContext,
  ): Promise<RestoreCounts> {
    return writing(context, (it) => this.#whole.load(run, records, it));
  }

  loadNamespace(request: NamespaceLoadRequest, context: RequestContext): Promise<ShardId | null> {
    return writing(context, (it) => this.#namespaces.step(request, it));
  }

  loadPrefix(request: PrefixRestoreRequest, context: RequestContext): Promise<RestoreCounts> {
    return writing(context, (it) => this.#prefixes.load(request, it));
  }

  finish(request: RestoreRequest, context: RequestContext): Promise<void> {
    return writing(context, (it) => this.#whole.finish(request, it));
  }

  abandon(context: RequestContext): Promise<boolean> {
    return writing(context, (it) => this.#whole.abandon(it));
  }

  standby(): Promise<StandbyState | null> {
    return this.#steps.state();
  }

  follow(request: StandbyRequest, context: RequestContext): Promise<StandbyState> {
    return writing(context, (it) => this.#steps.make(request, it));
  }

  contents(request: ContentsRequest, context: RequestContext): Promise<ContentsPage> {
    return this.#steps.contents(request, context);
  }
}

function writing<T>(context: RequestContext, work: (context: WritingContext) => Promise<T>) {
  return WriteTracker.during((writes) => work({ ...context, writes }));
}
