import assert from "node:assert/strict";
import { describe, test } from "node:test";
import type { ForwardRequest } from "../../cluster/multiraft/interfaces/transport.ts";
import { metaShard, ShardId } from "../../cluster/types.ts";
import { AccessControl, hashOf, newToken } from "../../server/base/access/access-control.ts";
import { RefusalWait } from "../../server/base/access/refusal-wait.ts";
import { anyone, nodeItself, type Principal } from "../../server/base/api/principal.ts";
import { ClientRights } from "../../server/routing/client-rights.ts";
import { encodeForwardedQuery } from "../../server/routing/forwarded-query.ts";
import {
  type AccessChange,
  type AccessState,
  openAccess,
  type Permission,
} from "../../storage/access/access.ts";
import { changeAccess } from "../../storage/meta/access-rules.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { make, plain } from "../support/shard-harness.ts";

const firstToken = "the-token-of-the-first-administrator";

interface NodeSettings {
  readonly token?: string | null;
  readonly isRecovering?: boolean;
}

/** The meta shard, and the nodes that follow it. */
class Cluster {
  state: AccessState = openAccess;
  nowMs = 0;

  /** Returns a node that knows all changes up to its last call of `receive`. */
  node({ token = null, isRecovering = false }: NodeSettings) {
    let received: AccessState | null = this.state;
    let isConnected = true;
    const access = new AccessControl({
      state: () => received,
      bootstrapHash: token === null ? null : hashOf(token),
      isRecovering,
      confirm: () => {
        received = isConnected ? this.state : received;
        return Promise.resolve(isConnected);
      },
      propose: (command) => {
        const result = changeAccess(this.state, command);
        this.state = result.type === "changed" ? result.state : this.state;
        const { epoch } = this.state;
        return Promise.resolve({ ...result, epoch });
      },
      wallClock: () => this.nowMs,
    });
    const cut = (): void => void (isConnected = false);
    const loseReplica = (): void => void (received = null);
    return { access, rights: new ClientRights(access), cut, loseReplica };
  }
}

function user(name: string, ...roles: readonly string[]): AccessChange {
  return { type: "put_user", name, roles };
}

function tokenFor(name: string, expiresAtMs: number | null = null) {
  const { token, hash } = newToken();
  return { token, change: { type: "create_token", user: name, hash, expiresAtMs } as const };
}

async function must(
  access: AccessControl,
  by: Principal | null,
  ...changes: readonly AccessChange[]
): Promise<void> {
  for (const change of changes) {
    const outcome = await access.change(by ?? assert.fail("no principal"), change);
    assert.equal(outcome.type, "changed", JSON.stringify(outcome));
  }
}

describe("the token of the first administrator", () => {
  test("makes clients need a token from the first moment, and ends with the next one", async () => {
    const cluster = new Cluster();
    const { access } = cluster.node({ token: firstToken });
    const late = cluster.node({ token: firstToken });
    assert.equal(access.principalOf(null), null);
    assert.equal(access.principalOf("another-token"), null);
    const first = access.principalOf(firstToken);
    const ann = tokenFor("ann", 100);
    await must(access, first, user("ann", "admin"), ann.change);
    assert.equal(access.principalOf(firstToken), null);
    assert.equal(access.renewed(first ?? anyone), null);
    assert.equal(access.principalOf(ann.token)?.user, "ann");

    // A node that does not know the administrator yet cannot use the first token for changes.
    const stale = late.access.principalOf(firstToken);
    const outcome = await late.access.change(stale ?? anyone, user("eve", "admin"));
    assert.equal(outcome.type === "refused" && outcome.code, "forbidden");

    cluster.nowMs = 100;
    assert.equal(access.principalOf(ann.token), null);
    assert.equal(access.principalOf(firstToken)?.kind, "bootstrap");
  });

  test("recovers a cluster whose administrators have lost their tokens, on one node", async () => {
    const cluster = new Cluster();
    const { access } = cluster.node({});
    await must(access, anyone, user("ann", "admin"), tokenFor("ann").change);
    assert.equal(access.principalOf(null), null);
    const other = cluster.node({ token: firstToken });
    const recovering = cluster.node({ token: firstToken, isRecovering: true });
    assert.equal(other.access.principalOf(firstToken), null);
    const principal = recovering.access.principalOf(firstToken);
    await must(recovering.access, principal, tokenFor("ann").change);
    assert.equal(recovering.access.principalOf(firstToken)?.kind, "bootstrap");
  });
});

test("a revoked token changes nothing on a node that has not received the revocation", async () => {
  const cluster = new Cluster();
  const { access } = cluster.node({ token: firstToken });
  const [old, next] = [tokenFor("ann"), tokenFor("ann")];
  await must(access, nodeItself, user("ann", "admin"), old.change, next.change);
  const [late, alone] = [cluster.node({}), cluster.node({})];
  const id = access.principalOf(old.token)?.token?.id ?? 0;
  await must(access, access.principalOf(next.token), { type: "delete_token", user: "ann", id });
  alone.cut();
  const change = async (node: typeof late) =>
    node.access.change(node.access.principalOf(old.token) ?? anyone, user("eve", "admin"));
  await assert.rejects(change(late), { code: "unauthenticated" });
  await assert.rejects(change(alone), { code: "no_leader" });
  assert.equal(cluster.state.users.has("eve"), false);
});

test("an open cluster ignores tokens", async () => {
  const { access } = new Cluster().node({});
  const bob = tokenFor("bob");
  await must(access, anyone, user("bob"), bob.change);
  assert.equal(access.principalOf(bob.token), anyone);
  assert.equal(access.principalOf("unknown"), anyone);
});

test("a node that was away asks whether clients need tokens before it accepts one", async () => {
  const cluster = new Cluster();
  const returned = cluster.node({});
  const alone = cluster.node({});
  const { access } = cluster.node({});
  await must(access, anyone, user("ann", "admin"), tokenFor("ann").change);
  assert.equal(returned.access.principalOf(null), null);
  assert.equal(returned.access.isUnsure, true);
  assert.equal(await returned.access.catchUp(), true);
  assert.equal(returned.access.principalOf(null), null);
  assert.equal(returned.access.isUnsure, false);

  alone.cut();
  assert.equal(await alone.access.catchUp(), false);
  assert.equal(alone.access.principalOf(null), anyone);
});

test("a node still needs tokens while its damaged replica of the meta shard is replaced", async () => {
  const { access, loseReplica } = new Cluster().node({});
  const ann = tokenFor("ann");
  await must(access, anyone, user("ann", "admin"), ann.change);
  assert.equal(access.principalOf(null), null);
  loseReplica();
  assert.equal(access.principalOf(null), null);
  assert.equal(access.renewed(anyone), null);
  assert.equal(access.principalOf(ann.token)?.user, "ann");
});

test("a client keeps its principal until something changes", async () => {
  const { access } = new Cluster().node({ token: firstToken });
  const bob = tokenFor("bob");
  await must(access, nodeItself, user("bob", "admin"), bob.change);
  const before = access.principalOf(bob.token);
  assert.ok(before !== null);
  assert.equal(access.principalOf(bob.token), before);
  assert.equal(access.renewed(before), before);
  await must(access, nodeItself, user("eve", "admin"), tokenFor("eve").change, user("bob"));
  assert.deepEqual(access.renewed(before)?.rights.read, []);
  assert.equal(access.principalOf(bob.token)?.epoch, access.state.epoch);
});

test("a client with a certificate has the present rights of its user", async () => {
  const { access } = new Cluster().node({ token: firstToken });
  await must(access, nodeItself, user("bob", "admin"));
  const bob = access.certified("bob") ?? assert.fail();
  await must(access, nodeItself, user("bob"));
  assert.deepEqual(access.renewed(bob)?.rights.read, []);
  await must(access, nodeItself, { type: "delete_user", name: "bob" });
  assert.equal(access.renewed(bob), null);
});

test("a change has an unknown outcome if its own node has not received it", async () => {
  const { access, cut } = new Cluster().node({});
  cut();
  await assert.rejects(access.change(anyone, user("bob")), { code: "outcome_unknown" });
});

test("an unknown token does not rely on a question that began before it arrived", async () => {
  const answer = Promise.withResolvers<boolean>();
  let questions = 0;
  const catchUp = () => {
    questions += 1;
    return answer.promise;
  };
  const wait = new RefusalWait({ catchUp }, "clients");
  const early = [wait.next(), wait.next()];
  await new Promise(setImmediate);
  const late = wait.next();
  answer.resolve(true);
  await Promise.all([...early, late]);
  assert.equal(questions, 2);
});

describe("a node that executes a forwarded request", () => {
  const shard = ShardId(1);
  const common = { id: 1, shard, epoch: 1, timeoutMs: 1, trace: "" };
  const payload = encodeCommandEnvelope(plain(make.put("app/a", "v")));
  const write = { ...common, kind: "write", payload } as const;
  const query = { type: "get", key: Buffer.from("app/a"), wantValue: true } as const;
  const read: Omit<ForwardRequest, "client"> = {
    ...common,
    kind: "read",
    payload: encodeForwardedQuery(query, { type: "linearizable" }, shard),
  };
  const choose = { ...common, kind: "choose", payload: Buffer.from("app/") } as const;

  function role(...permissions: readonly Permission[]): AccessChange {
    return {
      type: "put_role",
      name: "app",
      grants: [{ prefix: Buffer.from("app/"), permissions }],
    };
  }

  async function start() {
    const cluster = new Cluster();
    const caller = cluster.node({ token: firstToken });
    const bob = tokenFor("bob");
    const all = role("read", "write", "lock");
    await must(caller.access, nodeItself, all, user("bob", "app"), bob.change);
    const client = caller.rights.describe(caller.access.principalOf(bob.token) ?? anyone);
    return { cluster, caller, leader: cluster.node({ token: firstToken }), client, bob };
  }

  test("checks the client again if users or roles have changed", async () => {
    const { caller, leader, client } = await start();
    const holds = () =>
      [write, read, choose].map((each) => leader.rights.holds({ ...each, client }));
    assert.deepEqual(holds(), [true, true, true]);
    for (const [change, expected] of [
      [role("read"), [false, true, false]],
      [role("write", "lock"), [true, false, false]],
      [role("read", "write", "lock"), [true, true, true]],
      [{ type: "delete_user", name: "bob" }, [false, false, false]],
    ] as const) {
      await must(caller.access, nodeItself, change);
      await leader.access.catchUp();
      assert.deepEqual(holds(), expected, JSON.stringify(change));
    }
  });

  test("refuses a client whose token was revoked or has expired", async () => {
    const { cluster, caller, leader, client, bob } = await start();
    const other = tokenFor("bob", 100);
    await must(caller.access, nodeItself, other.change);
    const later = caller.rights.describe(caller.access.principalOf(other.token) ?? anyone);
    const id = caller.access.principalOf(bob.token)?.token?.id ?? 0;
    await must(caller.access, nodeItself, { type: "delete_token", user: "bob", id });
    await leader.access.catchUp();
    assert.equal(leader.rights.holds({ ...write, client }), false);
    assert.equal(leader.rights.holds({ ...write, client: later }), true);
    cluster.nowMs = 100;
    assert.equal(leader.rights.holds({ ...write, client: later }), false);
  });

  test("needs no meta shard for a request that was checked with newer users and roles", async () => {
    const { caller, leader, bob } = await start();
    leader.cut();
    await must(caller.access, nodeItself, role("write"));
    const client = caller.rights.describe(caller.access.principalOf(bob.token) ?? anyone);
    assert.ok(caller.access.state.epoch > leader.access.state.epoch);
    assert.equal(leader.rights.holds({ ...write, client }), true);
  });

  test("knows clients without a user, and trusts requests of nodes", async () => {
    const { cluster, leader } = await start();
    const open = cluster.node({}).rights.describe(anyone);
    const first = cluster.node({ token: firstToken });
    const principal = first.access.principalOf(firstToken);
    const bootstrap = first.rights.describe(principal ?? anyone);
    const holds = () =>
      [open, bootstrap, leader.rights.describe(nodeItself)].map((client) =>
        leader.rights.holds({ ...write, client }),
      );
    assert.deepEqual(holds(), [true, true, true]);
    await must(leader.access, principal, user("ann", "admin"), tokenFor("ann").change);
    assert.deepEqual(holds(), [false, false, true]);
    const change = { ...write, shard: metaShard, payload: Buffer.of(1) };
    assert.equal(leader.rights.holds({ ...change, client: "" }), true);
  });

  test("leaves requests that it cannot read to those who refuse them", async () => {
    const { caller, leader, client } = await start();
    await must(caller.access, nodeItself, role("read"));
    await leader.access.catchUp();
    const payload = Buffer.of(255, 255);
    for (const each of [write, read]) {
      assert.equal(leader.rights.holds({ ...each, payload, client }), true);
    }
  });

  test("refuses a command that it is about to propose, too", async () => {
    const { caller, bob } = await start();
    const before = caller.access.principalOf(bob.token) ?? assert.fail();
    assert.equal(caller.rights.allows(before, make.put("app/a", "v")), true);
    await must(caller.access, nodeItself, role("read"));
    assert.equal(caller.rights.allows(before, make.put("app/a", "v")), false);
  });
});
