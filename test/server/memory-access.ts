import assert from "node:assert/strict";
import { AccessControl, hashOf } from "../../server/base/access/access-control.ts";
import type { LoginVerifier } from "../../server/base/access/logins.ts";
import { nodeItself } from "../../server/base/api/principal.ts";
import {
  type AccessChange,
  type AccessCommand,
  type AccessOutcome,
  type AccessState,
  adminRole,
  openAccess,
  type Permission,
} from "../../storage/access/access.ts";
import { changeAccess } from "../../storage/meta/access-rules.ts";

interface Options {
  readonly bootstrapToken?: string | null;
  /** Waits for the newest users and roles. Resolves at once by default. */
  readonly confirm?: () => Promise<boolean>;
  /** Whether the node does not know its users and roles until `start` is called. */
  readonly isStarting?: boolean;
  readonly verifier?: LoginVerifier;
  readonly wallClock?: () => number;
}

/** Access control of one node without a cluster: users and roles are kept in memory. */
export class MemoryAccess {
  readonly control: AccessControl;
  #state: AccessState = openAccess;
  #isStarting: boolean;

  constructor({
    bootstrapToken = null,
    confirm = () => Promise.resolve(true),
    isStarting = false,
    verifier,
    wallClock = () => Date.now(),
  }: Options = {}) {
    this.#isStarting = isStarting;
    this.control = new AccessControl({
      state: () => (this.#isStarting ? null : this.#state),
      bootstrapHash: bootstrapToken === null ? null : hashOf(bootstrapToken),
      isRecovering: false,
      confirm,
      propose: (command) => Promise.resolve(this.#apply(command)),
      wallClock,
      verifier,
    });
    void this.control.catchUp();
  }

  /** Makes the users and roles known to the node. */
  start(): void {
    this.#isStarting = false;
  }

  /** Creates a user with this token and the built-in role for administrators. */
  administrator(name: string): void {
    this.change({ type: "put_user", name, roles: [adminRole] });
    this.#addToken(name, null);
  }

  /**
   * Creates a user with a role of its own, or replaces the grants of that role. Each grant is a
   * prefix with its permissions.
   */
  grant(
    user: string,
    grants: readonly (readonly [prefix: string, ...permissions: readonly Permission[]])[],
    expiresAtMs: number | null = null,
  ): void {
    this.change({
      type: "put_role",
      name: user,
      grants: grants.map(([prefix, ...permissions]) => ({
        prefix: Buffer.from(prefix),
        permissions,
      })),
    });
    this.change({ type: "put_user", name: user, roles: [user] });
    this.#addToken(user, expiresAtMs);
  }

  /** Returns the token that `administrator` and `grant` give to a user. */
  tokenOf(user: string): string {
    return `token-of-${user}`;
  }

  /** Makes a change at once. Throws if the change is refused. */
  change(change: AccessChange): void {
    const by = this.control.authorOf(nodeItself);
    const outcome = this.#apply({ type: "access", change, by, atMs: Date.now() });
    assert.equal(outcome.type, "changed", JSON.stringify(outcome));
  }

  #addToken(user: string, expiresAtMs: number | null): void {
    const hash = Buffer.from(hashOf(this.tokenOf(user)), "base64");
    this.change({ type: "create_token", user, hash, expiresAtMs });
  }

  #apply(command: Omit<AccessCommand, "id">): AccessOutcome {
    const result = changeAccess(this.#state, command);
    if (result.type === "refused") {
      return { ...result, epoch: this.#state.epoch };
    }
    const { state, created, tokenId } = result;
    this.#state = state;
    return { type: "changed", epoch: state.epoch, created, tokenId };
  }
}
