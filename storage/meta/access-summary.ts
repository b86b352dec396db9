import { type AccessRole, type AccessState, adminRole, type User } from "../access/access.ts";
import { roleField, wholeUserField } from "../access/access-codec.ts";
import { encodeWith } from "../codec/wire-codec.ts";

/**
 * Returns a state with other users and roles, and with the fields that follow from them. It looks
 * only at their differences, unless a role with the permission `admin` is among these.
 */
export function withMembers(
  state: AccessState,
  { users, roles }: Pick<AccessState, "users" | "roles">,
): AccessState {
  const added = { users: users.notIn(state.users), roles: roles.notIn(state.roles) };
  const removed = { users: state.users.notIn(users), roles: state.roles.notIn(roles) };
  const candidates = [...removed.roles, ...added.roles].some(grantsAdmin)
    ? users.keys()
    : [...state.administrators, ...added.users.map(({ name }) => name)];
  const isAdministrator = (name: string): boolean =>
    users.get(name)?.roles.some((role) => role === adminRole || grantsAdmin(roles.get(role))) ===
    true;
  return {
    ...state,
    users,
    roles,
    administrators: new Set(candidates.filter(isAdministrator)),
    holders: holdersAfter(state, added.users, removed.users),
    bytes: state.bytes + bytesOf(added) - bytesOf(removed),
  };
}

function grantsAdmin(role: AccessRole | undefined): boolean {
  return role?.grants.some(({ permissions }) => permissions.includes("admin")) === true;
}

function holdersAfter(
  { holders }: AccessState,
  added: readonly User[],
  removed: readonly User[],
): AccessState["holders"] {
  const counts = new Map<string, number>();
  const add = (name: string, by: number): void =>
    void counts.set(name, (counts.get(name) ?? holders.get(name)?.count ?? 0) + by);
  added.flatMap(({ roles }) => roles).forEach((name) => add(name, 1));
  removed.flatMap(({ roles }) => roles).forEach((name) => add(name, -1));
  const unused = [...counts.keys()].filter((name) => counts.get(name) === 0);
  return holders.with(
    [...counts].map(([name, count]) => ({ name, count })),
    unused,
  );
}

function bytesOf({
  users,
  roles,
}: {
  readonly users: readonly User[];
  readonly roles: readonly AccessRole[];
}): number {
  return [
    ...users.map((user) => encodeWith(wholeUserField.write, user)),
    ...roles.map((role) => encodeWith(roleField.write, role)),
  ].reduce((sum, { length }) => sum + length, 0);
}
