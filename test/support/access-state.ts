import type { AccessState } from "../../storage/access/access.ts";

/** Returns a state as plain data. A comparison would not see the private fields of `Members`. */
export function plainAccess(state: AccessState): object {
  const holders = new Map(state.holders.values().map(({ name, count }) => [name, count]));
  return { ...state, users: state.users.values(), roles: state.roles.values(), holders };
}
