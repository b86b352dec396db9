import { resolve } from "node:path";
import { isManaged } from "../../../cluster/daemon/service-manager.ts";
import { drillRunPrefix } from "../../../storage/backup/archive/promotion-record.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import { openTarget, parseTarget } from "../../../storage/backup/targets/open-target.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import type { Caller } from "../../connection/caller.ts";
import { randomName } from "../../base/encoding.ts";
import { sleep } from "../../base/time.ts";
import { paths, pathWith } from "../../connection/http/wire.ts";
import { keysOf, targetOf, asExit } from "../backup/arguments.ts";
import { momentText } from "../backup/moment.ts";
import { type Input, UsageError } from "../base/input.ts";
import { formatOf, note, timeText } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { conclude, confirm } from "../restore/conclusion.ts";
import { refuseIfAlive } from "./promotion-record.ts";
import { Replicator, type ReplicatorOptions, Promoted, type Promotion } from "./replicator.ts";
import { ReplicatorProcess, replicatorSignals } from "./replicator-process.ts";
import { roles } from "./replicator-states.ts";
import { pin } from "../restore/pin.ts";
import { withPoint } from "../restore/point.ts";
import { post } from "../restore/requests.ts";
import { restore, singleOptions } from "../restore/restore.ts";
import { StandbySource } from "./source.ts";
import type { Standby } from "./standby-client.ts";
import { explainingSignal } from "../restore/interruptions.ts";
import { finishWhole, restoreQueryOf } from "../restore/whole.ts";

/** Runs `flotilla restore`. With a target and `--follow`, it is the replicator of a standby. */
export async function restoreOrFollow(input: Input, connection: Connection): Promise<void> {
  if (!input.has("follow") || input.has("abandon") || input.args[0] === undefined) {
    return restore(input, connection);
  }
  input.refuse(
    ["keepTokens", "recoverAdministrator", "minRevision"],
    "belongs to `flotilla promote`",
  );
  input.refuse(
    singleOptions.filter((name) => name !== "skipSizeCheck"),
    "does not apply to --follow",
  );
  return follow(input, connection.caller);
}

/** Makes an empty cluster a standby, or continues one. Keeps it up to date until it is promoted. */
async function follow(input: Input, caller: Caller): Promise<void> {
  const service = new ReplicatorProcess();
  const keys = await keysOf(input);
  const source = sourceOf(input, await targetOf(input, "read"), keys);
  const replicator = new Replicator({
    ...optionsOf(input, caller, keys, roles.replicator),
    note: service.note,
    awaitsBackup: isManaged(),
    withPoint: (point, use) =>
      service.loading(() => withPoint(point, keys, use, replicatorSignals)),
    onState: (standby) => {
      service.print(stateLine(input, standby));
      service.report(source.name, null);
    },
    onRound: (obstacle) => service.report(source.name, obstacle),
  });
  try {
    await pin(caller);
    await replicator.follow(source);
  } catch (error) {
    await service.stopping();
    if (!(error instanceof Promoted)) {
      throw asExit(error);
    }
    await confirm({ caller, states: ["open", "closed", "switched"] });
    service.note(error.message);
  }
}

/** Applies what the target has, and opens the standby to clients. */
export async function promote(input: Input, { caller }: Connection): Promise<void> {
  const isNamed = input.args[0] !== undefined;
  if (input.has("withoutTarget") && (isNamed || input.text("cluster") !== undefined)) {
    throw new UsageError("--without-target takes no target, and no --cluster");
  }
  input.refuse(input.has("withoutTarget") ? ["discard"] : [], "does not go with --without-target");
  input.refuse(input.has("drill") ? ["closeSource"] : [], "does not go with --drill");
  const keys = input.has("withoutTarget") ? [] : await keysOf(input);
  const open = async ({ target }: Standby) =>
    sourceOf(input, isNamed ? await targetOf(input, "read") : await openTarget(target, note), keys);
  const recoversAdministrator = input.has("recoverAdministrator");
  const finishQuery = {
    ...restoreQueryOf(input, randomName(), recoversAdministrator ? "" : null),
    dry_run: true,
  };
  const isDrill = input.has("drill");
  const role = isDrill ? drillRunPrefix : roles.promotion;
  const options = optionsOf(input, caller, keys, role);
  const replicator = new Replicator(options);
  const promotion: Promotion<{ token?: string }> = {
    source: input.has("withoutTarget") ? null : open,
    allowsOlder: input.has("allowOlder"),
    recoversAdministrator,
    check: () => post(caller, pathWith(`${paths.restores}/finish`, finishQuery), new Uint8Array(0)),
    onSource: async (source, found) => {
      if (found.needs_records && !isDrill && !input.has("closeSource")) {
        await refuseIfAlive(source, found, options);
      }
    },
    finish: (run, outline) => finishWhole(input, caller, { run, outline }),
  };
  await pin(caller);
  const advice = "The standby may have begun to open. Run the command again.";
  const { standby, result } = await explainingSignal(advice, () => replicator.promote(promotion));
  if (isDrill) {
    note("This is a drill: the source was not told, and this cluster stores no backups.");
  }
  await conclude(input, {
    document: { taken_at: standby.point_at, ...result },
    sentence: `The cluster serves clients, with the state of ${momentText(Date.parse(standby.point_at))}.`,
    facts: [{ caller, states: ["open", "protected"] }],
  });
}

/** Returns the dependencies of a `Replicator` in a real process. */
export function optionsOf(
  input: Input,
  caller: Caller,
  keys: readonly BackupKey[],
  role: string,
): ReplicatorOptions {
  return {
    ...{ caller, note, onState: () => {} },
    name: role + randomName(),
    skipsSizeCheck: input.has("skipSizeCheck"),
    isAfterPromotion: input.has("afterPromotion"),
    withPoint: (point, use) => withPoint(point, keys, use),
    sleep: (ms) => sleep(ms, caller.closing).then(() => caller.closing.throwIfAborted()),
  };
}

/** Returns the target of a standby. `cluster` names the history that the command means. */
export function sourceOf(
  input: Input,
  target: Target,
  keys: readonly BackupKey[],
  cluster = input.text("cluster"),
): StandbySource {
  const name = parseTarget(target.name) === null ? resolve(target.name) : target.name;
  return new StandbySource(target, name, keys, cluster, input.text("discard"));
}

function stateLine(input: Input, { point_at: at, applied }: Standby): string {
  const lagMs = Math.max(0, Date.now() - Date.parse(at));
  return formatOf(input) === "json"
    ? JSON.stringify({ point_at: at, lag_ms: lagMs, segment: applied })
    : `The standby has the state of ${at}, ${timeText(lagMs)} ago.`;
}
