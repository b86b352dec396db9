import { hash, randomBytes } from "node:crypto";
import { unreachable } from "../../../cluster/assert.ts";
import {
  type AccessAuthor,
  type AccessChange,
  type AccessCommand,
  type AccessOutcome,
  type AccessState,
  openAccess,
  type Token,
  type User,
} from "../../../storage/access/access.ts";
import { grantsOf, hasAdministrator, isValidAt } from "../../../storage/meta/access-rules.ts";
import { clientOf } from "../api/client-name.ts";
import { ServiceError } from "../api/errors.ts";
import type { KeyedChange } from "../api/meta-changes.ts";
import {
  allRights,
  anyone,
  type Login,
  type Principal,
  type Rights,
  rightsOf,
} from "../api/principal.ts";
import { noLongerValid, notConfirmed, notSureYet } from "./authorize.ts";
import { errorOfRefusal, type LoginVerifier, matchesOf, refusalOfLogin } from "./logins.ts";
import type { RevocationBound } from "./revocation-bound.ts";

interface AccessControlOptions {
  /**
   * Returns the users and roles in this node's replica of the meta shard. Returns null while the
   * replica is empty: before the node has joined its cluster, and while a damaged replica waits for
   * a snapshot.
   */
  readonly state: () => AccessState | null;
  /** SHA-256 of the token of the first administrator in base64. Null if there is no such token. */
  readonly bootstrapHash: string | null;
  /** Whether this node accepts the bootstrap token although other administrators exist. */
  readonly isRecovering: boolean;
  /**
   * Waits until this node has received all changes of users and roles that were made before the
   * call. Resolves to false if the meta shard does not confirm that in time.
   */
  readonly confirm: () => Promise<boolean>;
  /** Returns the error that names an outage of the meta shard, or null. */
  readonly loss?: () => ServiceError | null;
  /** Proposes a change to the meta shard. */
  readonly propose: (
    command: Omit<AccessCommand, "id">,
    once?: KeyedChange,
  ) => Promise<AccessOutcome>;
  /** Returns the time of day in milliseconds since 1970. */
  readonly wallClock: () => number;
  /** Omitted if this node has no issuer. */
  readonly verifier?: LoginVerifier | undefined;
  /** Omitted if this node trusts its users and roles for any time. */
  readonly bound?: RevocationBound | undefined;
}

/** Replaces the number of the token if a certificate has identified the user. */
const noToken = -1;

/** Returns the number by which other nodes find the token, or below `noToken` the login rule. */
export function proofOf({ token, ruleId }: Principal): number {
  return ruleId === undefined ? (token?.id ?? noToken) : noToken - 1 - ruleId;
}

/** A client that has sent the token of the first administrator. */
const firstAdministrator: Principal = {
  kind: "bootstrap",
  user: null,
  roles: [],
  token: null,
  epoch: 0,
  rights: allRights,
};

/**
 * Determines which client a token belongs to, and what that client may do.
 *
 * All answers come from this node's replica of the meta shard, so no message to another node is
 * needed. A change reaches a connected node within milliseconds.
 */
export class AccessControl {
  readonly #options: AccessControlOptions;
  /** The latest state that this node has received. The following maps are made from it. */
  #state: AccessState = openAccess;
  /** Owners of all tokens, by the token's SHA-256 in base64. */
  readonly #owners = new Map<string, { readonly user: User; readonly token: Token }>();
  /** Clients by their valid tokens, so that repeated requests need no hash. */
  #clients = new Map<string, Principal>();
  /** The client of each login, or null if its claims match no user or several. */
  #logins = new WeakMap<Login, Principal | null>();
  #rights = new Map<string, Rights>();
  /** Whether this node has asked the meta shard for newer users and roles since its start. */
  #hasAsked = false;

  constructor(options: AccessControlOptions) {
    this.#options = options;
  }

  /**
   * The users and roles that this node knows. They remain while a damaged replica of the meta shard
   * is replaced. Otherwise, every client could use the node during that time.
   */
  get state(): AccessState {
    const state = this.#options.state();
    if (state !== null && state !== this.#state) {
      const before = this.#state.users;
      this.#state = state;
      this.#clients = new Map();
      this.#logins = new WeakMap();
      this.#rights = new Map();
      for (const { tokens } of before.notIn(state.users)) {
        tokens.forEach((token) => this.#owners.delete(base64(token.hash)));
      }
      for (const user of state.users.notIn(before)) {
        user.tokens.forEach((token) => this.#owners.set(base64(token.hash), { user, token }));
      }
    }
    return this.#state;
  }

  /** Whether every client needs a token. */
  get isOn(): boolean {
    return this.state.isOn || this.#options.bootstrapHash !== null;
  }

  /** The names of the issuers whose JWTs this node accepts. */
  get issuers(): readonly string[] {
    return this.#options.verifier?.names ?? [];
  }

  /** Whether this node's replica of the meta shard has users and roles. */
  get knowsUsers(): boolean {
    return this.#options.state() !== null;
  }

  /**
   * Whether access control may have been switched on while this node was away. Until the node has
   * called `catchUp` once as a member of its cluster, no client may use keys or locks.
   */
  get isUnsure(): boolean {
    return !this.isOn && !this.#hasAsked;
  }

  /** Whether the users and roles are too old to be trusted; see `isSuspended`. */
  get isLapsed(): boolean {
    return this.#options.bound?.isLapsed === true && this.#isRevocable;
  }

  /** Like `isLapsed`, but false while the node still waits for its first answer. */
  get isLapsedInVain(): boolean {
    return this.isLapsed && this.#options.bound?.hasFailed === true;
  }

  /** Whether tokens can have been revoked. That is not so on a node that never had a cluster. */
  get #isRevocable(): boolean {
    return this.state.isOn || (this.isOn && this.knowsUsers);
  }

  /** Asks the meta shard to confirm the users and roles before they lapse. */
  tick(): void {
    if (this.#options.bound?.isDue === true && this.#isRevocable) {
      void this.catchUp();
    }
  }

  /**
   * Returns the client that has sent `token`, or null if the token is not valid. While access
   * control is off, tokens have no meaning, and every client may do everything. A node that does
   * not know its cluster yet accepts every client, too, because it must show its metrics.
   * The keyspace checks these clients again.
   */
  principalOf(token: string | null): Principal | null {
    if (!this.isOn) {
      return this.isUnsure && this.knowsUsers ? null : anyone;
    }
    if (token === null) {
      return null;
    }
    const known = this.#clients.get(token);
    if (known !== undefined) {
      return this.#isValid(known) ? known : null;
    }
    const login = this.#options.verifier?.known(token);
    if (login !== undefined) {
      return this.#loggedIn(login);
    }
    const tokenHash = hashOf(token);
    const owner = this.#owners.get(tokenHash);
    if (owner === undefined) {
      return tokenHash === this.#options.bootstrapHash ? this.renewed(firstAdministrator) : null;
    }
    const principal = this.#principal(owner.user, owner.token);
    this.#clients.set(token, principal);
    return this.#isValid(principal) ? principal : null;
  }

  /**
   * Decides about a JWT that `principalOf` has not accepted. Returns null if the token is no JWT,
   * or if this node has no issuer. `wait` asks the meta shard for newer rules.
   */
  logIn(
    token: string | null,
    address: string,
    wait: { next(): Promise<boolean> },
  ): Promise<Principal | ServiceError> | null {
    const { verifier } = this.#options;
    // The tokens of users have no dots.
    return verifier !== undefined && token?.includes(".") === true
      ? this.#logIn(verifier, token, clientOf({ remoteAddress: address }), wait)
      : null;
  }

  async #logIn(
    verifier: LoginVerifier,
    token: string,
    client: string,
    wait: { next(): Promise<boolean> },
  ): Promise<Principal | ServiceError> {
    if (this.isUnsure) {
      await wait.next();
    }
    if (!this.isOn || !this.knowsUsers) {
      return this.isUnsure || this.isOn ? notSureYet() : anyone;
    }
    const login = await verifier.verify(token, client);
    if ("cause" in login) {
      verifier.refuse(login, client);
      return errorOfRefusal(login);
    }
    const isCurrent = this.#loggedIn(login) !== null || (await wait.next());
    const principal = this.#loggedIn(login);
    if (principal !== null) {
      verifier.accept(token, login);
      return principal;
    }
    const refusal = refusalOfLogin(this.state, login);
    verifier.refuse(refusal, client);
    return isCurrent ? errorOfRefusal(refusal) : notConfirmed(errorOfRefusal(refusal));
  }

  /** Returns whether newer users could make a refused token valid. An expired one stays invalid. */
  mayLearn(token: string | null): boolean {
    return token !== null && !this.#owners.has(hashOf(token));
  }

  /** Returns the user that a verified client certificate names, or null if there is none. */
  certified(name: string): Principal | null {
    const user = this.state.users.get(name);
    return user === undefined ? null : this.#principal(user, null);
  }

  /**
   * Returns a client with its present rights, or null if its token is no longer valid. Returns the
   * same object while nothing has changed.
   */
  renewed(principal: Principal): Principal | null {
    switch (principal.kind) {
      case "node":
        return principal;
      case "open":
        return this.isOn ? null : principal;
      case "bootstrap":
        return this.#acceptsBootstrap() ? principal : null;
      case "user": {
        if (principal.login !== undefined) {
          const present = this.#loggedIn(principal.login);
          return present?.user === principal.user ? present : null;
        }
        if (principal.epoch !== this.state.epoch) {
          return this.#owner(principal.user ?? "", principal.token?.id ?? noToken);
        }
        return this.#isValid(principal) ? principal : null;
      }
      default:
        return unreachable(principal.kind);
    }
  }

  /**
   * Returns a client that another node has checked, with its present rights. Returns null if the
   * client no longer has any rights. `tokenId` is the result of `proofOf`.
   */
  forwarded(author: AccessAuthor, tokenId: number): Principal | null {
    switch (author.kind) {
      case "user":
        return this.#owner(author.name, tokenId);
      case "open":
        return this.state.isOn ? null : anyone;
      case "bootstrap":
        return hasAdministrator(this.state, this.#options.wallClock()) ? null : firstAdministrator;
      case "node":
        return firstAdministrator;
      default:
        return unreachable(author);
    }
  }

  /** Returns the identity of a client in the form that nodes send to each other. */
  authorOf({ kind, user }: Principal): AccessAuthor {
    if (kind === "user") {
      return { kind, name: user ?? "" };
    }
    // Other nodes do not know that this node accepts the token for a recovery, and would refuse the
    // client. So this node sends the client's requests as its own.
    return { kind: kind === "bootstrap" && this.#options.isRecovering ? "node" : kind };
  }

  /**
   * Changes users or roles for a client. Resolves to the decision of the meta shard when this node
   * has received the change. Rejects if the client's token is no longer valid.
   */
  async change(
    principal: Principal,
    change: AccessChange,
    once?: KeyedChange,
  ): Promise<AccessOutcome> {
    const { propose, wallClock } = this.#options;
    const by = this.authorOf(principal);
    if (by.kind === "user") {
      await this.#checkToken(principal);
    }
    const outcome = await propose({ type: "access", change, by, atMs: wallClock() }, once);
    if (outcome.epoch > this.state.epoch && !(await this.catchUp())) {
      throw new ServiceError("outcome_unknown", "this node has not received the change yet");
    }
    return outcome;
  }

  /**
   * Waits until this node knows all changes that were made before the call. Resolves to false if
   * the meta shard does not answer in time.
   */
  async catchUp(): Promise<boolean> {
    const { knowsUsers } = this;
    const { bound, confirm } = this.#options;
    const isCurrent = await (bound?.ask(confirm) ?? confirm());
    // Without an answer, the node continues with the users and roles that it has. Otherwise, a
    // cluster without access control could not even serve stale reads after the loss of its
    // majority.
    this.#hasAsked ||= knowsUsers;
    return isCurrent;
  }

  /** Like `catchUp`, but rejects if the meta shard does not answer in time. */
  async confirm(): Promise<void> {
    if (!(await this.catchUp())) {
      throw this.#options.loss?.() ?? notConfirmed();
    }
  }

  /**
   * Rejects if the meta shard knows that a user's token is no longer valid. The meta shard itself
   * checks only the user of a change, not the token. So without this check, the owner of a revoked
   * token could create a new token through a node that has not received the revocation yet.
   */
  async #checkToken(principal: Principal): Promise<void> {
    await this.confirm();
    if (this.renewed(principal) === null) {
      throw noLongerValid();
    }
  }

  /** Returns the owner of a token. Returns null if the token is not valid. */
  #owner(name: string, tokenId: number): Principal | null {
    const user = this.state.users.get(name);
    if (tokenId === noToken || user?.logins?.some(({ id }) => noToken - 1 - id === tokenId)) {
      return this.certified(name);
    }
    const token = user?.tokens.find(({ id }) => id === tokenId);
    const principal = user && token ? this.#principal(user, token) : null;
    return principal !== null && this.#isValid(principal) ? principal : null;
  }

  /** Returns the client of a login. Returns the same object while the rules are the same. */
  #loggedIn(login: Login): Principal | null {
    const { state } = this;
    let principal = this.#logins.get(login);
    if (principal === undefined) {
      const [match, other] = matchesOf(state, login);
      principal =
        match === undefined || other !== undefined
          ? null
          : { ...this.#principal(match.user, null), login, ruleId: match.rule.id };
      this.#logins.set(login, principal);
    }
    return login.validUntilMs > this.#options.wallClock() && login.isSigned() ? principal : null;
  }

  #principal(user: User, token: Token | null): Principal {
    const { name, roles } = user;
    const state = this.#state;
    const rights =
      this.#rights.get(name) ?? rightsOf(roles.flatMap((role) => grantsOf(state, role) ?? []));
    this.#rights.set(name, rights);
    return { kind: "user", user: name, roles, token, epoch: state.epoch, rights };
  }

  #isValid({ token }: Principal): boolean {
    return (
      token === null || token.expiresAtMs === null || isValidAt(token, this.#options.wallClock())
    );
  }

  #acceptsBootstrap(): boolean {
    const { bootstrapHash, isRecovering, wallClock } = this.#options;
    return bootstrapHash !== null && (isRecovering || !hasAdministrator(this.state, wallClock()));
  }
}

/** Returns a new random token for a user, and its SHA-256. */
export function newToken(): { readonly token: string; readonly hash: Uint8Array } {
  const token = `flt_${randomBytes(32).toString("base64url")}`;
  return { token, hash: Buffer.from(hashOf(token), "base64") };
}

/** Returns the SHA-256 of a token in base64. */
export function hashOf(token: string): string {
  return hash("sha256", token, "base64");
}

function base64(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString("base64");
}
