import { resolve } from "node:path";
import { isManaged } from "../../../cluster/daemon/service-manager.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import { openTarget, parseTarget } from "../../../storage/backup/targets/open-target.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import type { Caller } from "../../connection/caller.ts";
import { randomName } from "../../base/encoding.ts";
import { sleep } from "../../base/time.ts";
import { paths, pathWith } from "../../connection/http/wire.ts";
import { keyOf, targetOf, asExit } from "../backup/arguments.ts";
import { momentText } from "../backup/moment.ts";
import { type Input, UsageError } from "../base/input.ts";
import { formatOf, note, timeText } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { conclude, confirm } from "./conclusion.ts";
import { StandbyFollower, type FollowerOptions, Promoted, type Promotion } from "./follower.ts";
import { FollowerProcess, followerSignals } from "./follower-process.ts";
import { roles } from "./follower-states.ts";
import { pin } from "./pin.ts";
import { withPoint } from "./point.ts";
import { post } from "./requests.ts";
import { StandbySource } from "./standby-source.ts";
import type { Standby } from "./standby-steps.ts";
import { explainingEnd } from "./unfinished.ts";
import { finishWhole, restoreQueryOf } from "./whole.ts";

/** Makes an empty cluster a standby, or continues one. Keeps it up to date until it is promoted. */
export async function follow(input: Input, caller: Caller): Promise<void> {
  const own = new FollowerProcess();
  const keys = await keysOf(input);
  const source = sourceOf(input, await targetOf(input, "read"), keys);
  const follower = new StandbyFollower({
    ...optionsOf(input, caller, keys, roles.follower),
    note: own.note,
    awaitsBackup: isManaged(),
    withPoint: (point, use) => own.loading(() => withPoint(point, keys, use, followerSignals)),
    onState: (standby) => {
      own.print(stateLine(input, standby));
      own.report(source.name, null);
    },
    onRound: (obstacle) => own.report(source.name, obstacle),
  });
  try {
    await pin(caller);
    await follower.follow(source);
  } catch (error) {
    await own.stopping();
    if (!(error instanceof Promoted)) {
      throw asExit(error);
    }
    await confirm({ caller, states: ["open", "closed", "switched"] });
    own.note(error.message);
  }
}

/** Applies what the target has, and opens the standby to clients. */
export async function promote(input: Input, { caller }: Connection): Promise<void> {
  const isNamed = input.args[0] !== undefined;
  if (input.has("withoutTarget") && (isNamed || input.text("cluster") !== undefined)) {
    throw new UsageError("--without-target takes no target, and no --cluster");
  }
  input.refuse(input.has("withoutTarget") ? ["discard"] : [], "does not go with --without-target");
  const keys = input.has("withoutTarget") ? [] : await keysOf(input);
  const open = async ({ target }: Standby) =>
    sourceOf(input, isNamed ? await targetOf(input, "read") : await openTarget(target, note), keys);
  const recoversAdministrator = input.has("recoverAdministrator");
  const finishQuery = {
    ...restoreQueryOf(input, randomName(), recoversAdministrator ? "" : null),
    dry_run: true,
  };
  const follower = new StandbyFollower(optionsOf(input, caller, keys, roles.promotion));
  const promotion: Promotion<{ token?: string }> = {
    source: input.has("withoutTarget") ? null : open,
    allowsOlder: input.has("allowOlder"),
    recoversAdministrator,
    check: () => post(caller, pathWith(`${paths.restores}/finish`, finishQuery), new Uint8Array(0)),
    onSource: async (source, found) => {
      const ageMs = await source.signAgeMs(found, Date.now());
      if (ageMs !== null) {
        note(
          `Warning: the source has given a sign of life ${timeText(ageMs)} ago. If it still runs, both clusters take writes from now on: stop it. \`flotilla switchover\` avoids that.`,
        );
      }
    },
    finish: (run, outline) => finishWhole(input, caller, { run, outline }),
  };
  await pin(caller);
  const advice = "The standby may have begun to open. Run the command again.";
  const { standby, result } = await explainingEnd(advice, () => follower.promote(promotion));
  await conclude(input, {
    document: { taken_at: standby.point_at, ...result },
    sentence: `The cluster serves clients, with the state of ${momentText(Date.parse(standby.point_at))}.`,
    claims: [{ caller, states: ["open", "protected"] }],
  });
}

/** Resolves to the keys with which a command reads a target. */
export async function keysOf(input: Input): Promise<readonly BackupKey[]> {
  const key = await keyOf(input);
  return key === null ? [] : [key];
}

/** Returns the surroundings of a `StandbyFollower` in a real process. */
export function optionsOf(
  input: Input,
  caller: Caller,
  keys: readonly BackupKey[],
  role: string,
): FollowerOptions {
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
