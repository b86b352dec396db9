import { hasFeature } from "../../../cluster/feature-level.ts";
import { counted } from "../../../cluster/plural.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import { latin1Of, startsWith } from "../../../storage/disk/key-ranges.ts";
import type { AuditLog } from "../../base/access/audit-log.ts";
import { ServiceError } from "../../base/api/errors.ts";
import {
  type PrefixRestoreRequest,
  type RestoreCounts,
  restoreIncomplete,
} from "../../base/api/restores.ts";
import type { WritingContext } from "../../base/api/writes.ts";
import { BurstCounter } from "../../base/runtime/bursts.ts";
import { quoted } from "../../data/keyspace/deletion-log.ts";
import type { SizeLimits } from "../../data/keyspace/limits.ts";
import { requireFeature } from "../../data/keyspace/shard-rules.ts";
import type { Router } from "../../routing/router.ts";
import { RestoreBatches } from "./batches.ts";
import type { RestoreMarks } from "./marks.ts";
import type { SettlementOptions } from "./settlement.ts";
import { ShardWork } from "./shard-work.ts";
import { UploadFence } from "./upload-fence.ts";

/** The dependencies of `PrefixRestore`. */
export interface PrefixRestoreOptions extends Pick<
  SettlementOptions,
  "clock" | "mark" | "onEvent"
> {
  readonly router: Router;
  readonly limits: SizeLimits;
  readonly audit: AuditLog;
}

/** Pause after which a request counts as a new restore in the audit log. */
const pauseMs = 3000;

/** Brings keys back into a cluster that serves clients. It never changes the mark. */
export class PrefixRestore {
  readonly #options: PrefixRestoreOptions;
  readonly #marks: RestoreMarks;
  readonly #uploads: UploadFence;
  readonly #restored: BurstCounter;
  #era = 0;
  /** The last restore that the audit log has from this node, and when it wrote. */
  #reported = { name: "", atMs: -Infinity };

  constructor(options: PrefixRestoreOptions, marks: RestoreMarks) {
    this.#options = options;
    this.#marks = marks;
    this.#uploads = new UploadFence(options.clock);
    this.#restored = new BurstCounter(options.clock);
  }

  /** Must be called with each tick. `era` is that of the last recovery, or null at the start. */
  tick(era: number | null): void {
    this.#restored.tick();
    if (era !== null) {
      this.#uploads.follow(era);
      this.#era = era;
    }
  }

  /** Stores the records of one request, or only compares them. */
  async load(request: PrefixRestoreRequest, context: WritingContext): Promise<RestoreCounts> {
    const { router, limits, mark } = this.#options;
    const { prefix, records, overwrites } = request;
    requireFeature(router, "restore", "a restore");
    if (isRestoring(mark()) && isRestoring(await this.#marks.read())) {
      throw restoreIncomplete(mark());
    }
    const fits = (each: BackupRecord) =>
      "key" in each ? startsWith(each.key, prefix) : each.type === "group";
    if (!records.every(fits)) {
      const detail = "the body may only have TTL groups, and keys with the prefix";
      throw new ServiceError("bad_request", detail);
    }
    const loads = new RestoreBatches(records, router.table, limits, null, (group) =>
      startsWith(group, prefix),
    );
    const work = new ShardWork(router, context);
    // Only a recovery loses chunks.
    const mayMend = this.#era > 0 && hasFeature(router.table.featureLevel, "mended_values");
    const ids = mayMend ? await work.incomplete(records) : [];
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
    const { audit, onEvent, clock } = this.#options;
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
