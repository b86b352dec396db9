import type { Restores } from "../../base/api/restores.ts";
import type { RequestContext } from "../../base/api/service.ts";
import { WriteTracker, type WritingContext } from "../../base/api/writes.ts";
import type { NamespaceDirectory } from "../../data/namespaces/directory.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { Archiver } from "../backup/continuous/archiver.ts";
import { eventOf } from "./marks.ts";
import { type NamespaceLoader, namespaceLoaderOf } from "./namespace-loader.ts";
import { PrefixRestore } from "./prefix-restore.ts";
import { Settlement } from "./settlement.ts";
import { StandbySteps } from "./standby-steps.ts";
import { Closures } from "./closures.ts";
import { loadNamespace } from "./namespace-restore.ts";
import { NamespaceWork } from "./namespace-work.ts";
import { WholeRestore } from "./whole-restore.ts";
import { RestoreAttempts } from "./attempts.ts";

/** The longest wait for continuous backup to check its target for a promotion. */
const promotionCheckMs = 5000;

/** Serves the requests of restores, standbys and switchovers. */
export interface Restorer extends Restores<RequestContext> {
  readonly settlement: Settlement;
  readonly closures: Closures;
  /** Follows recoveries. Must be called with each tick. */
  tick(): void;
}

/** Builds the parts of this folder, and names the one that serves each request. */
export function restorerOf(
  core: NodeCore,
  directory: NamespaceDirectory,
  admin: NamespaceLoader["admin"],
  archiver: Pick<Archiver, "flush">,
): Restorer {
  const { env, meta } = core;
  core.signals.on("restore", (mark, before) => {
    const event = eventOf(mark, before);
    if (event !== null) {
      env.onEvent(event);
    }
  });
  const loader = namespaceLoaderOf(core, directory, admin);
  const closures = new Closures(core, loader);
  const settlement = new Settlement(core, loader);
  const attempts = new RestoreAttempts(core, settlement);
  const whole = new WholeRestore(core, loader, attempts);
  const steps = new StandbySteps(core, loader, attempts);
  const prefixes = new PrefixRestore(core);
  return {
    settlement,
    closures,
    tick() {
      prefixes.tick();
      if (meta.map !== null) {
        settlement.tick();
        closures.tick();
      }
    },
    get mark() {
      return meta.restore;
    },
    get closure() {
      return meta.closure;
    },
    readClosure: () => closures.read(),
    async changeClosure(request, context) {
      // Otherwise a cluster that has just started would close right after the operator opened it.
      if (request.action === "overrule" || request.action === "force_open") {
        const nowMs = env.clock();
        await archiver.flush(nowMs + Math.min(promotionCheckMs, (context.deadlineMs - nowMs) / 2));
      }
      return writing(context, (it) =>
        request.action === "overrule" ? closures.overrule(it) : closures.change(request, it),
      );
    },
    begin: (request, context) => writing(context, (it) => whole.begin(request, it)),
    load: (run, records, context) => writing(context, (it) => whole.load(run, records, it)),
    finish: (request, context) => writing(context, (it) => whole.finish(request, it)),
    abandon: (context) => writing(context, (it) => whole.abandon(it)),
    loadPrefix: (request, context) => writing(context, (it) => prefixes.load(request, it)),
    loadNamespace: (request, context) =>
      writing(context, (it) =>
        loadNamespace(core, attempts, new NamespaceWork(loader, it), request),
      ),
    standby: () => steps.state(),
    follow: (request, context) => writing(context, (it) => steps.make(request, it)),
    contents: (request, context) => steps.contents(request, context),
  };
}

/** Runs a request of several writes. After the first, its errors no longer say "not applied". */
function writing<T>(context: RequestContext, work: (context: WritingContext) => Promise<T>) {
  return WriteTracker.during((writes) => work({ ...context, writes }));
}
