import { counted } from "../../../cluster/plural.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import { latin1Of, startsWith } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../base/api/errors.ts";
import {
  type PrefixRestoreRequest,
  type RestoreCounts,
  restoreIncomplete,
} from "../../base/api/restores.ts";
import type { WritingContext } from "../../base/api/writes.ts";
import { BurstCounter } from "../../base/runtime/bursts.ts";
import { quoted } from "../../data/keyspace/deletion-log.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { RestoreBatches } from "./batches.ts";
import { readMark, recoveryEra } from "./marks.ts";
import { ShardWork } from "./shard-work.ts";
import { UploadFence } from "./upload-fence.ts";

/** Pause after which a request counts as a new restore in the audit log. */
const pauseMs = 3000;

/** Brings keys back into a cluster that serves clients. It never changes the mark. */
export class PrefixRestore {
  readonly #core: NodeCore;
  readonly #uploads: UploadFence;
  readonly #restored: BurstCounter;
  #era = 0;
  /** The last restore that the audit log has from this node, and when it wrote. */
  #reported = { name: "", atMs: -Infinity };

  constructor(core: NodeCore) {
    this.#core = core;
    this.#uploads = new UploadFence(core.env.clock);
    this.#restored = new BurstCounter(core.env.clock);
  }

  /** Must be called with each tick. */
  tick(): void {
    this.#restored.tick();
    if (this.#core.meta.map !== null) {
      this.#era = recoveryEra(this.#core);
      this.#uploads.follow(this.#era);
    }
  }

  /** Stores the records of one request, or only compares them. */
  async load(request: PrefixRestoreRequest, context: WritingContext): Promise<RestoreCounts> {
    const { router, meta, env } = this.#core;
    const { prefix, records, overwrites } = request;
    if (isRestoring(meta.restore) && isRestoring(await readMark(this.#core))) {
      throw restoreIncomplete(meta.restore);
    }
    const fits = (each: BackupRecord) =>
      "key" in each ? startsWith(each.key, prefix) : each.type === "group";
    if (!records.every(fits)) {
      const detail = "the body may only have TTL groups, and keys with the prefix";
      throw new ServiceError("bad_request", detail);
    }
    const loads = new RestoreBatches(records, router.table, env.config, null, (group) =>
      startsWith(group, prefix),
    );
    const work = new ShardWork(router, context);
    // Only a recovery loses chunks.
    const ids = this.#era > 0 ? await work.incomplete(records) : [];
    const incomplete = ids.length > 0 ? ids : undefined;
    if (request.isDryRun) {
      return work.compare(loads, incomplete);
    }
    this.#uploads.check(loads);
    const counts = await work.load(loads, { attempt: null, overwrites, incomplete });
    this.#report(request, counts.written, context);
    return counts;
  }

  /** Reports a restore once, although it consists of many requests. */
  #report(
    { backupId, prefix }: PrefixRestoreRequest,
    written: number,
    context: WritingContext,
  ): void {
    const { audit, onEvent, clock } = this.#core.env;
    const { principal, client = "", requestId } = context;
    const name = `${backupId} ${principal.user} ${latin1Of(prefix)}`;
    if (name !== this.#reported.name || clock() - this.#reported.atMs > pauseMs) {
      const targets = [{ type: "prefix", name: prefix } as const];
      audit.record({ principal, operation: "restore", targets, outcome: "ok", client, requestId });
    }
    this.#reported = { name, atMs: clock() };
    const { user } = principal;
    this.#restored.add(name, written, (count) => {
      const amount = `${counted(count, "key")} with the prefix ${quoted(prefix)}`;
      const detail = `${user ?? `a client at ${client}`} has written ${amount} from the backup ${backupId}`;
      onEvent({ kind: "prefix_restored", detail, keys: { user, prefix, count }, isShared: true });
    });
  }
}
