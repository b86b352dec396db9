import type { AccessState, LoginRule, User } from "../../../storage/access/access.ts";
import { ServiceError } from "../api/errors.ts";
import type { Claims, Login } from "../api/principal.ts";

/** The reason why a JWT is not accepted. It is for the log, and never contains the JWT. */
export interface LoginRefusal {
  readonly cause:
    | "malformed"
    | "algorithm"
    | "issuer"
    | "key"
    | "signature"
    | "audience"
    | "time"
    | "no_rule"
    | "two_users"
    | "no_keys"
    | "busy";
  readonly detail: string;
  readonly issuer?: string;
  /** Given only if the signature is valid. */
  readonly subject?: string | null;
}

/** Verifies JWTs. Only a node with an issuer loads the implementation, in server/base/login. */
export interface LoginVerifier {
  readonly names: readonly string[];
  /** Returns the login of a JWT that was accepted before. It may no longer be valid. */
  known(token: string): Login | undefined;
  /** Checks everything but the rules. `client` is the name of the sender, see `clientOf`. */
  verify(token: string, client: string): Promise<Login | LoginRefusal>;
  /** Remembers a JWT that has led to a user. */
  accept(token: string, login: Login): void;
  refuse(refusal: LoginRefusal, client: string): void;
}

/** Spares each login a pass over all users. */
const usersWithLogins = new WeakMap<AccessState["users"], readonly User[]>();

/** Returns all users with a rule that matches a login, each with the first such rule. */
export function matchesOf(
  { users }: AccessState,
  login: Login,
): readonly { readonly user: User; readonly rule: LoginRule }[] {
  const matches = ({ issuer, claims }: LoginRule): boolean =>
    (issuer === login.issuer || issuer === login.alias) &&
    claims.every(({ name, value }) => hasClaim(login.claims, name, value));
  const candidates =
    usersWithLogins.get(users) ?? users.values().filter(({ logins }) => logins !== undefined);
  usersWithLogins.set(users, candidates);
  return candidates.flatMap((user) => {
    const rule = user.logins?.find(matches);
    return rule === undefined ? [] : [{ user, rule }];
  });
}

/** A dot leads into an object, unless it is part of a name, as in `kubernetes.io.namespace`. */
function hasClaim(claims: Claims, name: string, value: string): boolean {
  const claim = claims.get(name);
  if (claim !== undefined) {
    return claim instanceof Set ? claim.has(value) : claim === value;
  }
  for (let at = name.lastIndexOf("."); at > 0; at = name.lastIndexOf(".", at - 1)) {
    const inner = claims.get(name.slice(0, at));
    if (inner instanceof Map) {
      return hasClaim(inner, name.slice(at + 1), value);
    }
  }
  return false;
}

/** Returns why a verified login gives no rights. */
export function refusalOfLogin(state: AccessState, login: Login): LoginRefusal {
  const { issuer, subject } = login;
  const names = matchesOf(state, login).map(({ user }) => user.name);
  const [cause, detail]: [LoginRefusal["cause"], string] =
    names.length === 0
      ? ["no_rule", "no login rule matches its claims"]
      : names.length > 1
        ? ["two_users", `it matches rules of the users ${names[0]} and ${names[1]}`]
        : ["time", "it has ceased to be valid during its check"];
  return { cause, issuer, subject, detail };
}

/** Returns the error for the client. Only the log has the cause of a final refusal. */
export function errorOfRefusal({ cause }: LoginRefusal): ServiceError {
  if (cause !== "no_keys" && cause !== "busy") {
    return new ServiceError("unauthenticated", "the JWT is refused; the node's log has the cause");
  }
  const detail = cause === "busy" ? "has too many JWTs to check" : "lacks the key of the JWT";
  return new ServiceError("login_unavailable", `this node ${detail}`, { retryAfterMs: 1000 });
}
