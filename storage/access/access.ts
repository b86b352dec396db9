import { type FeatureLevel, predates } from "../../cluster/feature-level.ts";
import { Members } from "./members.ts";

/**
 * A permission that a role gives for the keys that begin with a prefix:
 *
 * - `read`: read keys, and learn whether they exist.
 * - `write`: change and delete keys.
 * - `lock`: acquire and release locks, and see their holders.
 * - `watch`: follow changes. The changes contain values, so a watch also needs `read`.
 * - `metrics`: read metrics, and the state of the cluster. Only with the empty prefix.
 * - `admin`: change the cluster, its users and its roles. Only with the empty prefix.
 */
export type Permission = (typeof permissions)[number];

/** All permissions. The position in this list is part of the format of logs: only append. */
export const permissions = ["read", "write", "lock", "watch", "metrics", "admin"] as const;

/** Allows `permissions` for all keys and locks that begin with `prefix`. */
export interface Grant {
  readonly prefix: Uint8Array;
  readonly permissions: readonly Permission[];
}

/** A named list of grants. */
export interface AccessRole {
  readonly name: string;
  readonly grants: readonly Grant[];
}

/** Name of the role that allows everything. It always exists and cannot be changed. */
export const adminRole = "admin";

/** A secret with which a client proves that it acts for a user. Only its hash is stored. */
export interface Token {
  /** Number of the token, unique for its user. */
  readonly id: number;
  /** SHA-256 of the whole token. */
  readonly hash: Uint8Array;
  /** Wall-clock time in milliseconds since 1970. */
  readonly createdAtMs: number;
  /** Wall-clock time after which the token is not valid. Null: the token does not expire. */
  readonly expiresAtMs: number | null;
}

/** Lets the holder of a JWT act for a user, if the JWT is from `issuer` and has all `claims`. */
export interface LoginRule {
  /** Number of the rule, unique for its user. */
  readonly id: number;
  /** Name of the issuer in the settings of the nodes. */
  readonly issuer: string;
  /** At least one, sorted. If a name occurs twice, the claim must be a list with both values. */
  readonly claims: readonly { readonly name: string; readonly value: string }[];
}

/** The rates that a user may reach on each node, per second. Null: this rate has no limit. */
export interface UserLimit {
  readonly operations: number | null;
  readonly bytes: number | null;
}

/** The login rules and the limit of a user. A field is absent if it would be empty. */
export interface UserSettings {
  /** Oldest first. */
  readonly logins?: readonly LoginRule[];
  readonly limit?: UserLimit;
}

/** A person or program with tokens and roles. */
export interface User extends UserSettings {
  readonly name: string;
  /** Names of the user's roles, without duplicates. */
  readonly roles: readonly string[];
  /** The user's tokens, oldest first. Some may have expired. */
  readonly tokens: readonly Token[];
}

/** Returns whether a user has login rules or a limit. */
export function hasSettings({ logins, limit }: UserSettings): boolean {
  return logins !== undefined || limit !== undefined;
}

/** The users and roles of the cluster. The meta shard stores them. */
export interface AccessState {
  /** Grows with every change of this state. 0 before the first change. */
  readonly epoch: number;
  /**
   * Whether every client needs a token. Becomes true with the first valid token of an
   * administrator, and stays true.
   */
  readonly isOn: boolean;
  readonly users: Members<User>;
  /** All roles except the built-in `adminRole`. */
  readonly roles: Members<AccessRole>;
  /** The names of the users with the permission `admin`. */
  readonly administrators: ReadonlySet<string>;
  /** The roles that are in use, each with the number of its users. */
  readonly holders: Members<{ readonly name: string; readonly count: number }>;
  /** Size of all users and roles in their binary form. */
  readonly bytes: number;
}

/** The state of a cluster whose users and roles were never changed. */
export const openAccess: AccessState = {
  epoch: 0,
  isOn: false,
  users: Members.of([]),
  roles: Members.of([]),
  administrators: new Set(),
  holders: Members.of([]),
  bytes: 0,
};

/** A change of users or roles. */
export type AccessChange =
  /** Creates a user without tokens, or replaces the roles of a user. */
  | { readonly type: "put_user"; readonly name: string; readonly roles: readonly string[] }
  | { readonly type: "delete_user"; readonly name: string }
  /** Adds a token, and deletes the user's expired tokens. */
  | {
      readonly type: "create_token";
      readonly user: string;
      readonly hash: Uint8Array;
      readonly expiresAtMs: number | null;
    }
  | { readonly type: "delete_token"; readonly user: string; readonly id: number }
  /** Creates a role, or replaces its grants. */
  | { readonly type: "put_role"; readonly name: string; readonly grants: readonly Grant[] }
  | { readonly type: "delete_role"; readonly name: string }
  /** Adds a login rule, unless the user has an equal one. */
  | ({ readonly type: "add_login"; readonly user: string } & Omit<LoginRule, "id">)
  | { readonly type: "delete_login"; readonly user: string; readonly id: number }
  /** Replaces the limit of a user. If both rates are null, the user has no limit. */
  | ({ readonly type: "set_limit"; readonly user: string } & UserLimit);

/** Returns the feature that a change needs. */
export function featureOfChange({ type }: AccessChange): "access" | "user_terms" {
  return ["add_login", "delete_login", "set_limit"].includes(type) ? "user_terms" : "access";
}

/**
 * The client that asks for a change of users or roles. Its right is checked when the change is
 * applied.
 *
 * - `user`: needs the permission `admin`.
 * - `open`: has no token. May make changes until access control is on.
 * - `bootstrap`: has the token of the first administrator. May make changes while no administrator
 *   has a valid token.
 * - `node`: has the token with which an administrator recovers the cluster through the sending
 *   node. Needs no permission, because the sending node has already checked this token, which no
 *   other node knows.
 */
export type AccessAuthor =
  | { readonly kind: "user"; readonly name: string }
  | { readonly kind: "open" | "bootstrap" | "node" };

/** Changes users or roles. The meta shard answers with an `AccessOutcome`. */
export interface AccessCommand {
  readonly type: "access";
  /**
   * Identifies the command. A node that has received no answer repeats the command with the same
   * id. The meta shard then makes the change only once.
   */
  readonly id: string;
  readonly change: AccessChange;
  readonly by: AccessAuthor;
  /** Wall-clock time of the node that sends the command. It decides which tokens have expired. */
  readonly atMs: number;
}

/** The meta shard's answer to a change. `epoch` is that of the state after the change. */
export type AccessOutcome =
  | {
      readonly type: "changed";
      readonly epoch: number;
      /** Whether the user, token, login rule or role is new. */
      readonly created: boolean;
      /** Id of the token of `create_token` or of the rule of `add_login`, otherwise null. */
      readonly tokenId: number | null;
    }
  | {
      readonly type: "refused";
      readonly epoch: number;
      readonly code: AccessRefusal;
      /** Explanation for the client, as a sentence. */
      readonly reason: string;
    };

/** Reason why a change of users or roles was refused. */
export type AccessRefusal = (typeof accessRefusals)[number];

/** All reasons. The position in this list is part of the wire format: only append. */
export const accessRefusals = [
  "no_such_user",
  "no_such_role",
  "no_such_token",
  "role_in_use",
  "last_administrator",
  "limit",
  "invalid",
  "upgrade_pending",
  "forbidden",
  "writes_closed",
  "no_such_login",
  "login_in_use",
] as const;

/** Limits of the state. They must be equal on every replica. */
export const accessLimits = {
  users: 10_000,
  roles: 10_000,
  /** Size of all users and roles. A restore sends them in one request, and in one log entry. */
  bytes: 4 * 1024 * 1024,
  rolesOfUser: 16,
  tokensOfUser: 2,
  grantsOfRole: 32,
  nameLength: 64,
  prefixBytes: 512,
  logins: 2000,
  loginsOfUser: 32,
  claimsOfLogin: 8,
  /** Size of all names and values of the claims of one login rule. */
  loginBytes: 512,
} as const;

/** The limits of all users and roles together. */
export type AccessTotals = Readonly<Record<"users" | "roles" | "bytes", number>>;

/** Returns those limits at a feature level. The earlier ones allowed less than today's size. */
export function accessTotalsAt(level: FeatureLevel): AccessTotals {
  return predates(level, "many_tenants")
    ? { users: 1000, roles: 100, bytes: Infinity }
    : accessLimits;
}
