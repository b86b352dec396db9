import { type Permission, permissions } from "../../../storage/access/access.ts";

/** The client of a request, with rights that may be outdated; see `AccessControl.renewed`. */
export interface Principal {
  /**
   * - `user`: has sent a token of a user, a JWT that matches its rule, or its certificate.
   * - `bootstrap`: has sent the token of `--bootstrap-token-file`.
   * - `open`: has sent no token, and the cluster does not need one yet.
   * - `node`: this node itself, or a request that its `NodeToken` allows.
   */
  readonly kind: "user" | "bootstrap" | "open" | "node";
  /** Name of the user. Null for the other kinds. */
  readonly user: string | null;
  /** Names of the user's roles. Empty for the other kinds. */
  readonly roles: readonly string[];
  /** Token of the request. Null for a JWT, for a certificate, and for the other kinds. */
  readonly token: { readonly id: number; readonly expiresAtMs: number | null } | null;
  /** The JWT of the request, and the number of the user's rule that it matches. */
  readonly login?: Login;
  readonly ruleId?: number;
  /** Epoch of the access state from which the rights were read. */
  readonly epoch: number;
  readonly rights: Rights;
}

/** The claims that rules can match, as text. A list is a set, and an object is a map. */
export type Claims = Map<string, string | Set<string> | Claims>;

/** The verified content of a JWT. */
export interface Login {
  /** Name of the issuer in the settings. */
  readonly issuer: string;
  /** The second name of the issuer, if it is both that of Kubernetes and an OIDC issuer. */
  readonly alias: string | undefined;
  readonly subject: string | null;
  readonly claims: Claims;
  readonly expiresAtMs: number;
  /** The expiry plus the tolerance for clocks that differ. */
  readonly validUntilMs: number;
  /** Returns whether the issuer still publishes the key that has signed the JWT. */
  readonly isSigned: () => boolean;
}

/** For each permission, the prefixes of all keys for which a client has it. */
export type Rights = Readonly<Record<Permission, readonly Uint8Array[]>>;

const everything: readonly Uint8Array[] = [new Uint8Array(0)];

/** All permissions for all keys. */
export const allRights: Rights = {
  read: everything,
  write: everything,
  lock: everything,
  watch: everything,
  metrics: everything,
  admin: everything,
};

/** Returns the rights that `grants` give together. */
export function rightsOf(
  grants: readonly { readonly prefix: Uint8Array; readonly permissions: readonly Permission[] }[],
): Rights {
  const prefixesWith = (permission: Permission): readonly Uint8Array[] =>
    grants.filter((grant) => grant.permissions.includes(permission)).map(({ prefix }) => prefix);
  return Object.fromEntries(permissions.map((each) => [each, prefixesWith(each)])) as Rights;
}

/** A client that has sent no token, while the cluster does not need one. */
export const anyone: Principal = {
  kind: "open",
  user: null,
  roles: [],
  token: null,
  epoch: 0,
  rights: allRights,
};

/** The node itself, for requests that no client has made. For example, the node expires keys. */
export const nodeItself: Principal = {
  kind: "node",
  user: null,
  roles: [],
  token: null,
  epoch: 0,
  rights: allRights,
};

/** A program beside the node that has sent the token of `--node-token-file`. */
export const nodeTokenHolder: Principal = { ...nodeItself };

/**
 * Returns the name under which an answer is kept. Clients cannot send Idempotency-Keys with spaces,
 * so the answers to two different users never have the same name.
 */
export function keyOfUser(user: string | null, key: string): string {
  return user === null ? key : `${user} ${key}`;
}
