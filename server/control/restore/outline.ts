/**
 * The outline of a backup is its first and last record, its users and roles, and the first record
 * of each namespace. From it, this file derives the revision and the users of the restored cluster.
 */
import { type FeatureLevel, newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { jumped, revisionOfClock } from "../../../cluster/jumps.ts";
import { recoveryJump, Revision } from "../../../cluster/types.ts";
import {
  excessOf,
  hasAdministrator,
  objectionToRestored,
  withRestored,
} from "../../../storage/meta/access-rules.ts";
import {
  accessLimits,
  type AccessState,
  accessTotalsAt,
  adminRole,
  type User,
} from "../../../storage/access/access.ts";
import type { RestoredAccess } from "../../../storage/commands/restore-commands.ts";
import { clusterRefuses, ServiceError } from "../../base/api/errors.ts";
import type { Principal } from "../../base/api/principal.ts";
import { restoreNames, type RestoreRequest } from "../../base/api/restores.ts";

/**
 * Distance between the last revision of a backup and the first of the restored cluster, if the
 * clock is of no use. It leaves room for 15 recoveries of the old cluster.
 */
const revisionGap = 16 * recoveryJump;
/** Highest revision or token id of a backup that leaves room for those of a cluster's life. */
const revisionMax = 2 ** 52;

/** The user that `--recover-administrator` creates. */
const administrator = "restore-admin";

/**
 * Returns the facts about a backup that the mark keeps.
 *
 * @param used the revision to which this cluster has jumped last
 */
export function summaryOf(
  { outline, minRevision = 0 }: Pick<RestoreRequest, "outline" | "minRevision">,
  atMs: number,
  used = 0,
) {
  const [begin] = outline;
  const end = outline.at(-1);
  if (begin?.type !== "begin" || end?.type !== "end" || begin.revision > revisionMax) {
    const detail = "the body must have the first and the last record of a backup, and its users";
    throw new ServiceError("bad_request", detail);
  }
  if (!restoreNames.pattern.test(begin.backupId)) {
    throw new ServiceError("bad_request", `the id of a backup must have ${restoreNames.rule}`);
  }
  if (begin.featureLevel > newestFeatureLevel) {
    const detail = `the backup is of a newer release, with the feature level ${begin.featureLevel}; upgrade this cluster first`;
    throw clusterRefuses(detail);
  }
  const [now, then] = [revisionOfClock(atMs), revisionOfClock(begin.takenAtMs)];
  // The age keeps two restores apart if the backup is ahead of the clock.
  const gap = revisionGap + (then > 0 ? Math.max(0, now - then) : 0);
  const revision = Revision(
    Math.max(jumped(Math.max(begin.revision, used), now, gap), minRevision),
  );
  return { backupId: begin.backupId, keys: end.keys, revision, takenAtMs: begin.takenAtMs };
}

/**
 * Returns the users and roles that a restore adds to `present`. Throws if there would be too many,
 * or if nobody could administer the cluster afterwards.
 */
export function accessOf(
  request: RestoreRequest,
  present: AccessState,
  by: Principal,
  { atMs, level }: { readonly atMs: number; readonly level: FeatureLevel },
): RestoredAccess {
  const { outline, keepsTokens, administratorHash: hash } = request;
  const roles = outline.flatMap((each) => (each.type === "role" ? [each.role] : []));
  const users = outline
    .flatMap((each) => (each.type === "user" ? [each.user] : []))
    .map((user): User => (keepsTokens ? user : withoutCredentials(user)));
  const numbered = users.flatMap(({ tokens, logins = [] }) => [...tokens, ...logins]);
  if (numbered.some(({ id }) => id > revisionMax)) {
    throw new ServiceError("bad_request", "the id of a token or of a login rule is too high");
  }
  let isOn = outline.some((each) => each.type === "access" && each.isOn);
  const objection = objectionToRestored({ isOn, roles, users });
  if (objection !== null) {
    throw new ServiceError("bad_request", `the backup has an invalid ${objection}`);
  }
  if (hash !== null) {
    const tokens = [{ id: 1, hash, createdAtMs: atMs, expiresAtMs: null }];
    users.push({ name: freeName(users, present), roles: [adminRole], tokens });
    isOn = true;
  }
  const after = withRestored(present, { isOn, roles, users });
  const excess = excessOf(present, after, accessTotalsAt(level));
  if (excess !== null) {
    throw clusterRefuses(`the cluster would have more than ${excess}`);
  }
  if (after.users.values().flatMap(({ logins = [] }) => logins).length > accessLimits.logins) {
    const limit = `${accessLimits.logins} login rules`;
    throw clusterRefuses(`the cluster would have more than ${limit}`);
  }
  // The token of the first administrator works as long as no other administrator has a token.
  if (after.isOn && !hasAdministrator(after, atMs) && by.kind !== "bootstrap") {
    const old = keepsTokens ? "" : ", or --keep-tokens to make the tokens in the backup valid";
    throw clusterRefuses(
      `the backup turns access control on, and no administrator would have a valid token: add --recover-administrator to get a new one${old}`,
    );
  }
  return { isOn, roles, users };
}

/** Drops the tokens and login rules of a user, because some may have been deleted since. */
function withoutCredentials({ logins: _, ...user }: User): User {
  return { ...user, tokens: [] };
}

function freeName(users: readonly User[], present: AccessState): string {
  const taken = new Set([...present.users.keys(), ...users.map(({ name }) => name)]);
  let name = administrator;
  for (let number = 2; taken.has(name); number++) {
    name = `${administrator}-${number}`;
  }
  return name;
}
