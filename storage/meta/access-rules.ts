import { unreachable } from "../../cluster/assert.ts";
import {
  type AccessAuthor,
  type AccessChange,
  type AccessCommand,
  accessLimits,
  type AccessRefusal,
  type AccessState,
  type AccessTotals,
  adminRole,
  type Grant,
  type AccessRole,
  type LoginRule,
  openAccess,
  type Token,
  type User,
  type UserLimit,
} from "../access/access.ts";
import { Members } from "../access/members.ts";
import type { RestoredAccess } from "../commands/restore-commands.ts";
import { withMembers } from "./access-summary.ts";

/** Result of `changeAccess`: the changed state, or the reason why the change was refused. */
export type ChangedAccess =
  | {
      readonly type: "changed";
      readonly state: AccessState;
      readonly created: boolean;
      readonly tokenId: number | null;
    }
  | { readonly type: "refused"; readonly code: AccessRefusal; readonly reason: string };

/**
 * Returns the state after a change of users or roles. The result depends only on the arguments.
 */
export function changeAccess(
  state: AccessState,
  { change, by, atMs }: Pick<AccessCommand, "change" | "by" | "atMs">,
  totals: AccessTotals = accessLimits,
): ChangedAccess {
  const next = makeChange(state, change, atMs);
  if (next.type === "changed" && next.state === state) {
    // This is a retry of a change that was already made. Do not check the author's right again,
    // because the change itself may have ended it: the token of the first administrator is not
    // accepted once another administrator has a token.
    return next;
  }
  if (!mayChange(state, by, atMs)) {
    return refused("forbidden", "changing users and roles needs the permission admin");
  }
  if (next.type === "refused") {
    return next;
  }
  const after = withMembers(state, next.state);
  const excess = excessOf(state, after, totals);
  if (excess !== null) {
    return refused("limit", `a cluster has at most ${excess}`);
  }
  const isAdministered = hasAdministrator(after, atMs);
  if (state.isOn && hasAdministrator(state, atMs) && !isAdministered) {
    return refused(
      "last_administrator",
      "no other user with the permission admin has a valid token: give one to another user first",
    );
  }
  const epoch = state.epoch + 1;
  return { ...next, state: { ...after, epoch, isOn: state.isOn || isAdministered } };
}

/** Returns the limit beyond which a state has grown, such as "100 roles", or null. */
export function excessOf(
  before: AccessState,
  after: AccessState,
  totals: AccessTotals,
): string | null {
  const kind = (["users", "roles"] as const).find(
    (each) => after[each].size > Math.max(before[each].size, totals[each]),
  );
  if (kind !== undefined) {
    return `${totals[kind]} ${kind}`;
  }
  return after.bytes > Math.max(before.bytes, totals.bytes)
    ? `${totals.bytes} bytes of users and roles`
    : null;
}

/**
 * Returns the state with the users and roles of a backup. Existing users and roles stay as they
 * are, so the operator of the restore keeps its rights.
 */
export function withRestored(state: AccessState, restored: RestoredAccess): AccessState {
  // New tokens and login rules take their ids from the epoch.
  const epoch = restored.users
    .flatMap(({ tokens, logins = [] }) => [...tokens, ...logins])
    .reduce((highest, { id }) => Math.max(highest, id), state.epoch);
  const users = Members.of([...restored.users, ...state.users.values()]);
  const roles = Members.of([...restored.roles, ...state.roles.values()]);
  return {
    ...withMembers(state, { users, roles }),
    epoch: epoch + 1,
    isOn: state.isOn || restored.isOn,
  };
}

/** Returns a state with the same epoch, in which access control is off and knows nobody. */
export function withoutUsers({ epoch }: AccessState): AccessState {
  return { ...openAccess, epoch };
}

function mayChange(state: AccessState, by: AccessAuthor, atMs: number): boolean {
  switch (by.kind) {
    case "user":
      return state.administrators.has(by.name);
    case "open":
      return !state.isOn;
    case "bootstrap":
      return !hasAdministrator(state, atMs);
    case "node":
      return true;
    default:
      return unreachable(by);
  }
}

/** Returns the grants of a role, or null if there is no such role. */
export function grantsOf(state: AccessState, role: string): readonly Grant[] | null {
  return role === adminRole ? adminGrants : (state.roles.get(role)?.grants ?? null);
}

const adminGrants: readonly Grant[] = [
  {
    prefix: new Uint8Array(0),
    permissions: ["read", "write", "lock", "watch", "metrics", "admin"],
  },
];

/** Returns whether a token is still valid at this wall-clock time. */
export function isValidAt({ expiresAtMs }: Pick<Token, "expiresAtMs">, atMs: number): boolean {
  return expiresAtMs === null || atMs < expiresAtMs;
}

/** Returns whether some user with the permission `admin` has a valid token. */
export function hasAdministrator(state: AccessState, atMs: number): boolean {
  return [...state.administrators].some((name) =>
    state.users.get(name)?.tokens.some((token) => isValidAt(token, atMs)),
  );
}

/** Returns a state in which only `users` and `roles` have changed; see `withMembers`. */
function makeChange(state: AccessState, change: AccessChange, atMs: number): ChangedAccess {
  switch (change.type) {
    case "put_user":
      return putUser(state, change.name, [...new Set(change.roles)]);
    case "delete_user":
      return state.users.has(change.name)
        ? changed({ ...state, users: state.users.with([], [change.name]) })
        : noUser(change.name);
    case "create_token":
      return createToken(state, change, atMs);
    case "delete_token": {
      const user = state.users.get(change.user);
      if (user === undefined) {
        return noUser(change.user);
      }
      const tokens = user.tokens.filter(({ id }) => id !== change.id);
      return tokens.length < user.tokens.length
        ? changed(withUser(state, { ...user, tokens }))
        : refused("no_such_token", `user ${user.name} has no token ${change.id}`);
    }
    case "put_role":
      return putRole(state, { name: change.name, grants: change.grants });
    case "delete_role":
      return deleteRole(state, change.name);
    case "add_login":
    case "delete_login":
    case "set_limit": {
      const user = state.users.get(change.user);
      return user === undefined ? noUser(change.user) : changeSettings(state, user, change);
    }
    default:
      return unreachable(change);
  }
}

/** Returns why users and roles from a backup break the rules for new ones, or null. */
export function objectionToRestored({ users, roles }: RestoredAccess): string | null {
  const { rolesOfUser, tokensOfUser, loginsOfUser, nameLength } = accessLimits;
  const quoted = (name: string) => JSON.stringify(name.slice(0, nameLength));
  for (const role of roles) {
    const objection = objectionToRole(role);
    if (objection !== null) {
      return `role ${quoted(role.name)}: ${objection}`;
    }
  }
  const known = new Set([adminRole, ...roles.map(({ name }) => name)]);
  for (const { name, roles: own, tokens, logins = [], limit } of users) {
    const missing = own.find((role) => !known.has(role));
    if (!isName(name)) {
      return `user ${quoted(name)}: ${nameRule}`;
    }
    if (missing !== undefined) {
      return `user ${name}: there is no role ${quoted(missing)}`;
    }
    if (own.length > rolesOfUser || tokens.length > tokensOfUser) {
      return `user ${name}: a user has at most ${rolesOfUser} roles and ${tokensOfUser} tokens`;
    }
    if (logins.length > loginsOfUser) {
      return `user ${name}: a user has at most ${loginsOfUser} login rules`;
    }
    const objection = [...logins.map(objectionToLogin), limit && objectionToLimit(limit)].find(
      Boolean,
    );
    if (objection) {
      return `user ${name}: ${objection}`;
    }
  }
  return null;
}

function putUser(state: AccessState, name: string, roles: readonly string[]): ChangedAccess {
  const known = state.users.get(name);
  const missing = roles.find((role) => grantsOf(state, role) === null);
  if (!isName(name)) {
    return refused("invalid", nameRule);
  }
  if (missing !== undefined) {
    return refused("no_such_role", `there is no role ${JSON.stringify(missing)}`);
  }
  if (roles.length > accessLimits.rolesOfUser) {
    return refused("limit", `a user has at most ${accessLimits.rolesOfUser} roles`);
  }
  const user = { ...known, name, roles, tokens: known?.tokens ?? [] };
  return changed(withUser(state, user), known === undefined);
}

function createToken(
  state: AccessState,
  { user: name, hash, expiresAtMs }: Extract<AccessChange, { type: "create_token" }>,
  atMs: number,
): ChangedAccess {
  const user = state.users.get(name);
  if (user === undefined) {
    return noUser(name);
  }
  const same = user.tokens.find((token) => Buffer.compare(token.hash, hash) === 0);
  if (same !== undefined) {
    // A node repeats a change if it has received no answer.
    return { type: "changed", state, created: true, tokenId: same.id };
  }
  if (!isValidAt({ expiresAtMs }, atMs)) {
    return refused("invalid", "the token would have expired already");
  }
  const valid = user.tokens.filter((token) => isValidAt(token, atMs));
  if (valid.length >= accessLimits.tokensOfUser) {
    const reason = `user ${name} has ${valid.length} valid tokens: revoke one first`;
    return refused("limit", reason);
  }
  // The epoch makes the id unique, even after tokens were deleted.
  const id = state.epoch + 1;
  const tokens = [...valid, { id, hash, createdAtMs: atMs, expiresAtMs }];
  return { ...changed(withUser(state, { ...user, tokens }), true), tokenId: id };
}

function changeSettings(
  state: AccessState,
  user: User,
  change: Extract<AccessChange, { type: "add_login" | "delete_login" | "set_limit" }>,
): ChangedAccess {
  if (change.type === "add_login") {
    return addLogin(state, user, change);
  }
  if (change.type === "delete_login") {
    const { logins: before = [], ...rest } = user;
    const logins = before.filter(({ id }) => id !== change.id);
    return logins.length < before.length
      ? changed(withUser(state, logins.length === 0 ? rest : { ...rest, logins }))
      : refused("no_such_login", `user ${user.name} has no login rule ${change.id}`);
  }
  const { limit: _before, ...rest } = user;
  const limit = { operations: change.operations, bytes: change.bytes };
  const isLimited = limit.operations !== null || limit.bytes !== null;
  const objection = objectionToLimit(limit);
  return objection === null
    ? changed(withUser(state, isLimited ? { ...rest, limit } : rest))
    : refused("invalid", objection);
}

function addLogin(state: AccessState, user: User, asked: Omit<LoginRule, "id">): ChangedAccess {
  const objection = objectionToLogin(asked);
  if (objection !== null) {
    return refused("invalid", objection);
  }
  const { issuer } = asked;
  const claims = [...new Map(asked.claims.map((claim) => [claimKey(claim), claim]))]
    .toSorted(([one], [other]) => (one < other ? -1 : 1))
    .map(([, claim]) => claim);
  const key = claims.map(claimKey).join();
  const all = state.users
    .values()
    .flatMap(({ name, logins = [] }) => logins.map((rule) => ({ name, rule })));
  const same = all.find(
    ({ rule }) => rule.issuer === issuer && rule.claims.map(claimKey).join() === key,
  );
  if (same !== undefined) {
    // A JWT that matches two users is refused, so a second owner would lock out the first.
    return same.name === user.name
      ? { ...changed(state), tokenId: same.rule.id }
      : refused("login_in_use", `user ${same.name} has this login rule: delete it there first`);
  }
  const { logins = [] } = user;
  if (logins.length >= accessLimits.loginsOfUser) {
    return refused("limit", `a user has at most ${accessLimits.loginsOfUser} login rules`);
  }
  if (all.length >= accessLimits.logins) {
    return refused("limit", `a cluster has at most ${accessLimits.logins} login rules`);
  }
  const id = state.epoch + 1;
  const next = { ...user, logins: [...logins, { id, issuer, claims }] };
  return { ...changed(withUser(state, next), true), tokenId: id };
}

function claimKey({ name, value }: LoginRule["claims"][number]): string {
  return JSON.stringify([name, value]);
}

function objectionToLogin({ issuer, claims }: Omit<LoginRule, "id">): string | null {
  const { claimsOfLogin, loginBytes } = accessLimits;
  if (!isName(issuer)) {
    return `the issuer of a login rule is given by its name: ${nameRule}`;
  }
  if (claims.length === 0 || claims.length > claimsOfLogin) {
    return `a login rule has 1 to ${claimsOfLogin} claims`;
  }
  if (claims.some(({ name, value }) => name === "" || value === "")) {
    return "each claim of a login rule needs a name and a value";
  }
  if (claims.some(({ name, value }) => /\p{Cc}/u.test(name + value))) {
    return "a claim of a login rule has a control character, such as the CR of a Windows file";
  }
  const bytes = claims.reduce((sum, { name, value }) => sum + Buffer.byteLength(name + value), 0);
  return bytes > loginBytes ? `the claims of a login rule have at most ${loginBytes} bytes` : null;
}

function objectionToLimit({ operations, bytes }: UserLimit): string | null {
  return operations === 0 || bytes === 0 ? "a limit is at least 1 per second" : null;
}

function putRole(state: AccessState, role: AccessRole): ChangedAccess {
  const isNew = !state.roles.has(role.name);
  const objection = objectionToRole(role);
  if (objection !== null) {
    return refused("invalid", objection);
  }
  return changed({ ...state, roles: state.roles.with([role]) }, isNew);
}

function objectionToRole({ name, grants }: AccessRole): string | null {
  const { grantsOfRole, prefixBytes } = accessLimits;
  if (!isName(name)) {
    return nameRule;
  }
  if (name === adminRole) {
    return `the role ${adminRole} allows everything and cannot be changed`;
  }
  if (grants.length > grantsOfRole) {
    return `a role has at most ${grantsOfRole} grants`;
  }
  if (grants.some(({ prefix }) => prefix.length > prefixBytes)) {
    return `the prefix of a grant has at most ${prefixBytes} bytes`;
  }
  const isMisplaced = grants.some(
    ({ prefix, permissions }) =>
      prefix.length > 0 && (permissions.includes("metrics") || permissions.includes("admin")),
  );
  return isMisplaced
    ? 'metrics and admin are permissions for the whole cluster: grant them with the prefix ""'
    : null;
}

function deleteRole(state: AccessState, name: string): ChangedAccess {
  const users = state.holders.has(name) ? state.users.values() : [];
  const holder = users.find((user) => user.roles.includes(name));
  if (name === adminRole) {
    return refused("invalid", `the role ${adminRole} cannot be deleted`);
  }
  if (holder !== undefined) {
    return refused("role_in_use", `user ${holder.name} has the role ${name}`);
  }
  return state.roles.has(name)
    ? changed({ ...state, roles: state.roles.with([], [name]) })
    : refused("no_such_role", `there is no role ${JSON.stringify(name)}`);
}

const nameRule = `a name has 1 to ${accessLimits.nameLength} letters, digits and the characters . _ @ -`;

function isName(name: string): boolean {
  return name.length <= accessLimits.nameLength && /^[A-Za-z0-9][A-Za-z0-9._@-]*$/.test(name);
}

function withUser(state: AccessState, user: User): AccessState {
  return { ...state, users: state.users.with([user]) };
}

function noUser(name: string): ChangedAccess {
  return refused("no_such_user", `there is no user ${JSON.stringify(name)}`);
}

function changed(state: AccessState, created = false): ChangedAccess & { type: "changed" } {
  return { type: "changed", state, created, tokenId: null };
}

function refused(code: AccessRefusal, reason: string): ChangedAccess {
  return { type: "refused", code, reason };
}
