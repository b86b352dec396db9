import { isDeepStrictEqual } from "node:util";
import type { NodeId } from "../../../cluster/types.ts";
import { hashOf } from "../../../server/base/access/access-control.ts";
import { authorize } from "../../../server/base/access/authorize.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { type AccessChange, adminRole, type Permission } from "../../../storage/access/access.ts";
import { make } from "../../support/shard-harness.ts";
import { Prng } from "../../support/prng.ts";
import { Violation } from "../violation.ts";
import type { Asking } from "./asking.ts";
import { withCall } from "./calls.ts";
import type { Machine } from "./machine.ts";
import type { Scenario } from "./scenario.ts";
import { plainAccess } from "../../support/access-state.ts";
import type { VirtualTime } from "./virtual-time.ts";

export interface AdministratorOptions {
  readonly scenario: Scenario;
  readonly time: VirtualTime;
  readonly machines: readonly Machine[];
  readonly asking: Asking;
  readonly onViolation: (violation: Violation) => void;
}

/** The token of `--bootstrap-token-file` in all simulated nodes. */
const firstToken = "first";

/** Returns the SHA-256 of the token of the first administrator. Null if clients need no token. */
export function bootstrapHashOf({ access }: Scenario): string | null {
  return access === "open" ? null : hashOf(firstToken);
}

interface Token {
  readonly text: string;
  readonly id: number;
}

const guestKey = Buffer.from("guest");
const guestWrite = make.put("guest", "v");
const retryMs = 50;
/** Time within which all connected nodes must know a change. */
const soonMs = 1000;

/**
 * Enables access control, gives a token to all other clients, and sometimes replaces this token.
 * Also takes rights away from a guest, and checks that the guest has really lost them.
 */
export class Administrator {
  readonly #options: AdministratorOptions;
  readonly #random: Prng;
  /** The token of the administrator and of all ordinary clients. */
  #token: Token = { text: firstToken, id: 0 };
  #tokens = 0;
  #isStopped = false;
  #ended: Promise<void> = Promise.resolve();

  constructor(options: AdministratorOptions) {
    this.#options = options;
    this.#random = new Prng(options.scenario.seed ^ 0xad31);
  }

  /** The valid token of all ordinary clients. Null if they need no token. */
  get token(): string | null {
    return this.#isOpen ? null : this.#token.text;
  }

  /** Whether the clients have replaced the first token. */
  get hasOwnToken(): boolean {
    return this.#token.text !== firstToken;
  }

  get #isOpen(): boolean {
    return this.#options.scenario.access === "open";
  }

  start(): void {
    if (!this.#isOpen) {
      this.#ended = this.#work();
    }
  }

  /**
   * Stops the random changes. Then makes a last change, and checks that every node soon knows it.
   * All nodes must run and be connected.
   */
  async finish(): Promise<true> {
    this.#isStopped = true;
    await this.#ended;
    if (!this.#isOpen) {
      await this.#checkAll();
    }
    return true;
  }

  async #work(): Promise<void> {
    const { scenario, time } = this.#options;
    const random = this.#random;
    await this.#must({ type: "put_user", name: "client", roles: [adminRole] });
    const { text } = await this.#addToken("client");
    this.#token = { text, id: 0 };
    // If the answer was lost, the token's id is still unknown. Making the same change again returns
    // the id.
    this.#token = { text, id: await this.#idOf("client", text) };
    await this.#limitClients();
    while (!this.#isStopped && scenario.access === "changing") {
      await time.pause(random.next() * 600);
      await (random.chance(0.3) ? this.#replaceToken() : this.#revoke());
      await this.#changeSettings();
    }
  }

  /** Lets the workloads of some seeds meet a limit. A cluster with old nodes refuses that. */
  async #limitClients(): Promise<void> {
    const { asking, scenario } = this.#options;
    const operations = new Prng(scenario.seed ^ 0x1171).pick([null, 5, 20]);
    if (operations !== null) {
      const change = { type: "set_limit", user: "client", operations, bytes: null } as const;
      await asking.ask(
        asking.pickMachine(),
        true,
        (node, { principal }) => node.access.change(principal, change),
        this.token,
      );
    }
  }

  /** Changes the login rules or the limit of a user that sends no requests. */
  async #changeSettings(): Promise<void> {
    const { asking, onViolation } = this.#options;
    const [random, user] = [this.#random, "team"];
    const settingsOf = (node?: ClusterNode) => node?.access.state.users.get(user);
    const [known] = this.#nodesWith(0).values();
    if (settingsOf(known) === undefined) {
      await this.#must({ type: "put_user", name: user, roles: [] });
    }
    const claims = [{ name: "sub", value: random.pick(["a", "b", "c"]) }];
    const limit = { operations: random.pick([null, 5, 70]), bytes: random.pick([null, 4096]) };
    const change = random.pick<AccessChange>([
      { type: "add_login", user, issuer: "corp", claims },
      { type: "add_login", user, issuer: "kubernetes", claims },
      { type: "delete_login", user, id: settingsOf(known)?.logins?.[0]?.id ?? 0 },
      { type: "set_limit", user, ...limit },
    ]);
    // One attempt, because a cluster with old nodes refuses all of them.
    const ending = await asking.ask(
      asking.pickMachine(),
      true,
      async (node, { principal }) => {
        const outcome = await node.access.change(principal, change);
        const isLatest = outcome.type === "changed" && outcome.epoch === node.access.state.epoch;
        return isLatest ? { id: outcome.tokenId, ...settingsOf(node) } : null;
      },
      this.token,
    );
    if (ending.type === "done" && ending.value !== null) {
      const { id, logins = [], limit: found = { operations: null, bytes: null } } = ending.value;
      const isMade =
        change.type === "set_limit"
          ? isDeepStrictEqual(found, limit)
          : change.type === "delete_login"
            ? logins.every((rule) => rule.id !== change.id)
            : logins.some((rule) => rule.id === id && isDeepStrictEqual(rule.claims, claims));
      if (!isMade) {
        onViolation(new Violation("revoked", `${JSON.stringify(change)} has had no effect`));
      }
    }
  }

  /** Gives another token to the clients, and then revokes the old one. */
  async #replaceToken(): Promise<void> {
    const { id } = this.#token;
    this.#token = await this.#addToken("client");
    await this.#options.time.pause(100);
    await this.#must({ type: "delete_token", user: "client", id });
  }

  /** Lets a guest write, takes the right away, and lets the guest try again through every node. */
  async #revoke(): Promise<void> {
    const { machines } = this.#options;
    const random = this.#random;
    const { id, text } = await this.#invite();
    const before = this.#write(random.pick(machines), text);
    const { epoch } = await random.pick([
      () => this.#must({ type: "delete_user", name: "guest" }),
      () => this.#must({ type: "put_user", name: "guest", roles: [] }),
      () => this.#must(roleWith()),
      () => this.#must({ type: "delete_token", user: "guest", id }),
    ])();
    await Promise.all([before, ...machines.map((each) => this.#tryAgain(each, text, epoch))]);
  }

  /** Creates the guest with a role and a token. */
  async #invite(): Promise<Token> {
    await this.#must({ type: "delete_user", name: "guest" });
    await this.#must(roleWith("read", "write"));
    await this.#must({ type: "put_user", name: "guest", roles: ["guest"] });
    return this.#addToken("guest");
  }

  /**
   * Writes with rights that were revoked. If the node that executes the write already knew of the
   * revocation when the request began, it must refuse the write.
   */
  async #tryAgain(machine: Machine, token: string, epoch: number): Promise<void> {
    const informed = this.#nodesWith(epoch);
    const ending = await this.#write(machine, token);
    const servedBy = ending.type === "done" ? ending.value.servedBy : null;
    const server = this.#nodesWith(epoch).get(servedBy ?? machine.id);
    // A delayed request of an earlier `#invite` can arrive now, and give the rights back to the
    // guest.
    const guest = server?.access.principalOf(token) ?? null;
    const mayWrite = guest !== null && authorize(guest, guestWrite) === null;
    if (servedBy !== null && server === informed.get(servedBy) && server && !mayWrite) {
      const what = `${servedBy} served a write through ${machine.id} although it knew epoch ${epoch}`;
      this.#options.onViolation(new Violation("revoked", what));
    }
  }

  #write(machine: Machine, token: string) {
    return this.#options.asking.ask(
      machine,
      true,
      (node, context, gone) =>
        withCall(node, context, gone, (call) => node.keyspace.execute(guestWrite, call)),
      token,
    );
  }

  /** Returns the nodes that know the users and roles of this epoch. */
  #nodesWith(epoch: number): ReadonlyMap<NodeId, ClusterNode> {
    return new Map(
      this.#options.machines.flatMap(({ id, process }) =>
        process !== null && process.node.access.state.epoch >= epoch ? [[id, process.node]] : [],
      ),
    );
  }

  async #checkAll(): Promise<void> {
    const { machines, time } = this.#options;
    const { text } = await this.#invite();
    await this.#must({ type: "delete_user", name: "guest" });
    await time.pause(soonMs);
    for (const { id, process } of machines) {
      if (process?.node.access.principalOf(text) !== null) {
        throw new Violation("revoked", `${id} accepts a token ${soonMs} ms after its end`);
      }
    }
    // A delayed request may be changing users or roles now, and some nodes learn of it first.
    const endMs = time.now + soonMs;
    while (!this.#doNodesAgree()) {
      if (time.now > endMs) {
        throw new Violation("revoked", "the nodes have different users and roles");
      }
      await time.pause(retryMs);
    }
  }

  #doNodesAgree(): boolean {
    const states = this.#options.machines.map(({ process }) => process?.node.access.state);
    const plain = states.map((state) => state && plainAccess(state));
    return plain.every((state) => isDeepStrictEqual(state, plain[0]));
  }

  async #addToken(user: string): Promise<Token> {
    this.#tokens += 1;
    const text = `${user}-${this.#tokens}`;
    return { text, id: await this.#idOf(user, text) };
  }

  /** Creates this token if it does not exist yet, and returns its id. */
  async #idOf(user: string, text: string): Promise<number> {
    const hash = Buffer.from(hashOf(text), "base64");
    const change = { type: "create_token", user, hash, expiresAtMs: null } as const;
    return (await this.#must(change)).tokenId;
  }

  /** Repeats a change until it is made. */
  async #must(change: AccessChange): Promise<{ readonly epoch: number; readonly tokenId: number }> {
    const { asking, time } = this.#options;
    for (;;) {
      const ending = await asking.ask(
        asking.pickMachine(),
        true,
        (node, { principal }) => node.access.change(principal, change),
        this.token,
      );
      if (ending.type === "done") {
        const { value } = ending;
        // An earlier attempt has made this change, but its answer was lost.
        if (value.type === "changed" || value.code.startsWith("no_such_")) {
          const tokenId = value.type === "changed" ? value.tokenId : null;
          return { epoch: value.epoch, tokenId: tokenId ?? 0 };
        }
        if (change.type === "create_token" && value.code === "limit") {
          await this.#deleteOldTokens(change.user, value.epoch);
        }
      } else if (ending.reason === "unauthenticated" && this.token === firstToken) {
        // The first token becomes invalid when the administrator gets a new token. So an earlier
        // attempt to create the new token has succeeded, but its answer was lost.
        return { epoch: 0, tokenId: 0 };
      }
      await time.pause(retryMs);
    }
  }

  /**
   * Deletes all tokens of a user except the one that the clients use. A delayed request can create
   * an old token again, and a user can only have two tokens.
   */
  async #deleteOldTokens(user: string, epoch: number): Promise<void> {
    const [node] = this.#nodesWith(epoch).values();
    for (const { id } of node?.access.state.users.get(user)?.tokens ?? []) {
      if (id !== this.#token.id) {
        await this.#must({ type: "delete_token", user, id });
      }
    }
  }
}

function roleWith(...permissions: readonly Permission[]): AccessChange {
  return { type: "put_role", name: "guest", grants: [{ prefix: guestKey, permissions }] };
}
