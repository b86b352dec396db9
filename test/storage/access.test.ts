import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { Revision } from "../../cluster/types.ts";
import {
  type AccessAuthor,
  type AccessChange,
  accessLimits,
  type AccessOutcome,
  type AccessState,
  openAccess,
} from "../../storage/access/access.ts";
import { changeAccess, grantsOf, hasAdministrator } from "../../storage/meta/access-rules.ts";
import { decodeMetaCommand, encodeMetaCommand } from "../../storage/commands/meta-commands.ts";
import { Members } from "../../storage/access/members.ts";
import { withMembers } from "../../storage/meta/access-summary.ts";
import { plainAccess } from "../support/access-state.ts";
import { fuzzParameters } from "../support/seed.ts";
import { founding, MetaHarness } from "./meta-harness.ts";
import { recomputeDigest } from "../support/rows.ts";

const app = { prefix: new TextEncoder().encode("app/"), permissions: ["read", "write"] } as const;

function hash(number: number): Uint8Array {
  return new Uint8Array(32).fill(number);
}

function token(user: string, number: number, expiresAtMs: number | null = null): AccessChange {
  return { type: "create_token", user, hash: hash(number), expiresAtMs };
}

function user(name: string, ...roles: readonly string[]): AccessChange {
  return { type: "put_user", name, roles };
}

function login(user: string, ...claims: readonly string[]): AccessChange {
  const pairs = claims
    .map((it) => it.split("="))
    .map(([name = "", value = ""]) => ({ name, value }));
  return { type: "add_login", user, issuer: "corp", claims: pairs };
}

function limit(user: string, operations: number | null, bytes: number | null = null): AccessChange {
  return { type: "set_limit", user, operations, bytes };
}

const node = { kind: "node" } as const;

/** Returns the state after changes that the node itself makes at time 0. All must succeed. */
function after(...changes: readonly AccessChange[]): AccessState {
  return changes.reduce((state, change) => {
    const result = changeAccess(state, { change, by: node, atMs: 0 });
    assert.equal(result.type, "changed", JSON.stringify(result));
    return result.state;
  }, openAccess);
}

/** Returns the code of the refusal of a change, or null if it is accepted. */
function refusalOf(
  state: AccessState,
  change: AccessChange,
  { by = node, atMs = 0 }: { by?: AccessAuthor; atMs?: number } = {},
): string | null {
  const result = changeAccess(state, { change, by, atMs });
  return result.type === "refused" ? result.code : null;
}

const secured = after(user("ann", "admin"), token("ann", 1));

describe("the rules for changes of users and roles", () => {
  it("turns access control on with the first token of an administrator", () => {
    const users = [{ type: "put_role", name: "app", grants: [app] }, user("bob", "app")] as const;
    assert.equal(after(...users, token("bob", 1)).isOn, false);
    assert.equal(after(...users, user("ann", "admin")).isOn, false);
    assert.equal(after(...users, user("ann", "admin"), token("ann", 1)).isOn, true);
    assert.equal(after(user("bob"), token("bob", 1), user("bob", "admin")).isOn, true);
  });

  it("accepts a role that is exactly at its limits", () => {
    const { nameLength, grantsOfRole, prefixBytes } = accessLimits;
    const grant = { ...app, prefix: new Uint8Array(prefixBytes) };
    const grants = Array.from({ length: grantsOfRole }, () => grant);
    const role = { type: "put_role", name: "x".repeat(nameLength), grants } as const;
    assert.equal(refusalOf(secured, role), null);
    assert.equal(refusalOf(secured, { ...role, name: `${role.name}x` }), "invalid");
  });

  it("keeps the last administrator with a valid token", () => {
    for (const change of [
      user("ann"),
      { type: "delete_user", name: "ann" },
      { type: "delete_token", user: "ann", id: 2 },
    ] as const) {
      assert.equal(refusalOf(secured, change), "last_administrator", change.type);
    }
    const chief = { type: "put_role", name: "chief", grants: [] } as const;
    const everywhere = { prefix: new Uint8Array(0), permissions: ["admin"] } as const;
    const byRole = after({ ...chief, grants: [everywhere] }, user("eve", "chief"), token("eve", 1));
    assert.equal(refusalOf(byRole, chief), "last_administrator");
  });

  it("does not count an administrator whose token has expired", () => {
    const state = after(user("ann", "admin"), token("ann", 1), user("eve", "admin"), {
      ...token("eve", 2),
      expiresAtMs: 10,
    } as AccessChange);
    const removal = { type: "delete_user", name: "ann" } as const;
    assert.equal(refusalOf(state, removal, { atMs: 9 }), null);
    assert.equal(refusalOf(state, removal, { atMs: 10 }), "last_administrator");
  });

  it("stays on, and lets the node itself help, when all administrators have expired", () => {
    const state = after(user("ann", "admin"), token("ann", 1, 10));
    const result = changeAccess(state, { change: user("ann"), by: node, atMs: 20 });
    assert.equal(result.type === "changed" && result.state.isOn, true);
  });

  it("accepts changes from administrators only, once it is on", () => {
    const state = after(user("ann", "admin"), user("bob"), token("ann", 1));
    const by = (name: string) => ({ by: { kind: "user", name } }) as const;
    assert.equal(refusalOf(state, user("eve"), by("ann")), null);
    assert.equal(refusalOf(state, user("eve"), by("bob")), "forbidden");
    assert.equal(refusalOf(state, user("eve"), by("nobody")), "forbidden");
    assert.equal(refusalOf(state, user("eve"), { by: { kind: "open" } }), "forbidden");
    assert.equal(refusalOf(openAccess, user("eve"), { by: { kind: "open" } }), null);
  });

  it("accepts changes with the bootstrap token while no administrator has a valid token", () => {
    const by = { kind: "bootstrap" } as const;
    const before = after(user("ann", "admin"));
    const first = changeAccess(before, { change: token("ann", 1, 10), by, atMs: 0 });
    assert.equal(first.type, "changed");
    assert.equal(refusalOf(first.state, user("eve"), { by, atMs: 9 }), "forbidden");
    assert.equal(refusalOf(first.state, user("eve"), { by, atMs: 10 }), null);
    assert.deepEqual(
      changeAccess(first.state, { change: token("ann", 1, 10), by, atMs: 5 }),
      first,
      "a node that has lost the answer repeats the change",
    );
  });

  it("keeps a role that a user has", () => {
    const role = { type: "put_role", name: "app", grants: [app] } as const;
    const removal = { type: "delete_role", name: "app" } as const;
    assert.equal(refusalOf(after(role, user("bob", "app")), removal), "role_in_use");
    assert.equal(after(role, user("bob", "app"), user("bob"), removal).roles.size, 0);
  });

  it("keeps two valid tokens of a user, and forgets expired ones", () => {
    const state = after(user("bob"), token("bob", 1, 10), token("bob", 2));
    assert.equal(refusalOf(state, token("bob", 3), { atMs: 9 }), "limit");
    const result = changeAccess(state, { change: token("bob", 3), by: node, atMs: 10 });
    assert.equal(result.type, "changed");
    const kept = result.state.users.get("bob")?.tokens ?? [];
    assert.deepEqual(
      kept.map(({ hash: [first] }) => first),
      [2, 3],
    );
  });

  it("never gives the id of a deleted token to another one", () => {
    const changes = [user("bob"), token("bob", 1)];
    const [{ id } = assert.fail()] = after(...changes).users.get("bob")?.tokens ?? [];
    const removal = { type: "delete_token", user: "bob", id } as const;
    assert.equal(refusalOf(after(...changes, removal, token("bob", 2)), removal), "no_such_token");
  });

  it("adds a token once, even if the change is repeated", () => {
    const first = changeAccess(after(user("bob")), { change: token("bob", 1), by: node, atMs: 0 });
    assert.equal(first.type, "changed");
    const again = changeAccess(first.state, { change: token("bob", 1), by: node, atMs: 5 });
    assert.deepEqual(again, first);
  });

  it("refuses unknown names, malformed names and invalid roles", () => {
    const role = { type: "put_role", name: "r", grants: [] } as const;
    const cases: readonly (readonly [AccessChange, string])[] = [
      [user("bob", "app"), "no_such_role"],
      [user("a b"), "invalid"],
      [user(""), "invalid"],
      [user("x".repeat(accessLimits.nameLength + 1)), "invalid"],
      [{ type: "delete_user", name: "bob" }, "no_such_user"],
      [token("bob", 1), "no_such_user"],
      [token("ann", 1, 0), "invalid"],
      [{ type: "delete_token", user: "ann", id: 99 }, "no_such_token"],
      [{ type: "delete_role", name: "app" }, "no_such_role"],
      [{ type: "delete_role", name: "admin" }, "invalid"],
      [{ ...role, name: "admin" }, "invalid"],
      [{ ...role, grants: [{ prefix: app.prefix, permissions: ["admin"] }] }, "invalid"],
      [{ ...role, grants: [{ prefix: app.prefix, permissions: ["metrics"] }] }, "invalid"],
      [{ ...role, grants: new Array(accessLimits.grantsOfRole + 1).fill(app) }, "invalid"],
      [{ ...role, grants: [{ ...app, prefix: new Uint8Array(513) }] }, "invalid"],
    ];
    const state = after(user("ann"));
    for (const [change, code] of cases) {
      assert.equal(refusalOf(state, change), code, JSON.stringify(change));
    }
  });

  it("limits the number of users and roles", () => {
    const names = (count: number): readonly string[] =>
      Array.from({ length: count }, (_, i) => `${i}`);
    const users = Members.of(names(10_000).map((name) => ({ name, roles: [], tokens: [] })));
    const roles = Members.of(names(10_000).map((name) => ({ name, grants: [] })));
    const full = withMembers(openAccess, { users, roles });
    assert.equal(refusalOf(full, user("ann")), "limit");
    assert.equal(refusalOf(full, user("7", ...names(16))), null);
    assert.equal(refusalOf(full, user("7", ...names(17))), "limit");
    assert.equal(refusalOf(full, { type: "put_role", name: "app", grants: [] }), "limit");
  });

  it("limits the size of all users and roles, but always lets it shrink", () => {
    const wide = { ...app, prefix: new Uint8Array(accessLimits.prefixBytes) };
    const role = (name: string, grants = 32) => ({ name, grants: new Array(grants).fill(wide) });
    const stateOf = (length: number) => {
      const roles = Members.of(Array.from({ length }, (_, at) => role(`${at}`)));
      return withMembers(openAccess, { users: openAccess.users, roles });
    };
    assert.equal(refusalOf(stateOf(253), { type: "put_role", ...role("new") }), null);
    assert.equal(refusalOf(stateOf(254), { type: "put_role", ...role("new") }), "limit");
    assert.equal(refusalOf(stateOf(300), { type: "put_role", ...role("7", 31) }), null);
  });
});

const names = fc.constantFrom("ann", "bob", "eve");
const roleNames = fc.constantFrom("admin", "app", "chief");
const grants = fc.constantFrom(
  [],
  [app],
  [{ prefix: new Uint8Array(0), permissions: ["admin"] as const }],
);
const anyChange: fc.Arbitrary<AccessChange> = fc.oneof(
  fc.record({
    type: fc.constant("put_user" as const),
    name: names,
    roles: fc.array(roleNames, { maxLength: 2 }),
  }),
  fc.record({ type: fc.constant("delete_user" as const), name: names }),
  fc.record({
    type: fc.constant("create_token" as const),
    user: names,
    hash: fc.nat(20).map(hash),
    expiresAtMs: fc.option(fc.nat(100)),
  }),
  fc.record({ type: fc.constant("delete_token" as const), user: names, id: fc.nat(30) }),
  fc.record({ type: fc.constant("put_role" as const), name: roleNames, grants }),
  fc.record({ type: fc.constant("delete_role" as const), name: roleNames }),
);

it("after any changes, access stays on, roles exist, and only time removes the last administrator", async () => {
  await fc.assert(
    fc.property(fc.array(fc.tuple(anyChange, fc.nat(5)), { maxLength: 40 }), (steps) => {
      let state = openAccess;
      let atMs = 0;
      for (const [change, passedMs] of steps) {
        atMs += passedMs;
        const result = changeAccess(state, { change, by: node, atMs });
        if (result.type === "refused") {
          continue;
        }
        const next = result.state;
        assert.ok(next.isOn || !state.isOn);
        assert.ok(!state.isOn || !hasAdministrator(state, atMs) || hasAdministrator(next, atMs));
        const anew = withMembers({ ...openAccess, epoch: next.epoch, isOn: next.isOn }, next);
        assert.deepEqual(plainAccess(next), plainAccess(anew));
        assert.equal(next.isOn, state.isOn || hasAdministrator(next, atMs));
        for (const { roles, tokens } of next.users.values()) {
          assert.ok(roles.every((role) => grantsOf(next, role) !== null));
          assert.ok(tokens.length <= accessLimits.tokensOfUser);
        }
        state = next;
      }
    }),
    fuzzParameters(500),
  );
});

it("members behave like a Map, and know their differences from earlier ones", async () => {
  const step = fc.tuple(fc.nat(150).map(String), fc.nat(2), fc.nat(80));
  await fc.assert(
    fc.property(fc.array(step, { minLength: 300, maxLength: 400 }), (steps) => {
      const versions = [{ members: Members.of<{ name: string }>([]), map: new Map() }];
      for (const [name, kind, back] of steps) {
        const [last, earlier] = [versions[0], versions[back] ?? versions[0]];
        const member = { name, made: versions.length };
        const members = kind === 0 ? last.members.with([], [name]) : last.members.with([member]);
        const map = new Map(last.map);
        void (kind === 0 ? map.delete(name) : map.set(name, member));
        const now = { members, map };
        assert.deepEqual([members.size, members.get(name)], [map.size, map.get(name)]);
        assert.deepEqual(members.values(), [...map.values()]);
        for (const [one, other] of [
          [now, earlier],
          [earlier, now],
        ]) {
          const wanted = [...one.map.values()].filter((it) => other.map.get(it.name) !== it);
          const found = one.members.notIn(other.members);
          assert.ok(found.length === wanted.length && wanted.every((it) => found.includes(it)));
        }
        versions.unshift(now);
      }
    }),
    fuzzParameters(10),
  );
});

describe("login rules and limits", () => {
  const made = [user("ann"), user("bob"), login("ann", "b=2", "a=1"), limit("ann", 5)];
  const state = after(...made);

  it("stay through other changes of their user, and end with it", () => {
    const { logins, limit: kept } =
      after(...made, user("ann", "admin"), token("ann", 1)).users.get("ann") ?? {};
    assert.deepEqual([logins?.map(({ id }) => id), kept], [[3], { operations: 5, bytes: null }]);
    const plain = { name: "ann", roles: [], tokens: [] };
    for (const changes of [
      [{ type: "delete_user", name: "ann" }, user("ann")],
      [{ type: "delete_login", user: "ann", id: 3 }, limit("ann", null)],
    ] as const) {
      assert.deepEqual(after(...made, ...changes).users.get("ann"), plain);
    }
  });

  it("count the same rule once, in any order of its claims", () => {
    const again = changeAccess(state, {
      change: login("ann", "a=1", "b=2", "a=1"),
      by: node,
      atMs: 0,
    });
    assert.deepEqual(again, { type: "changed", state, created: false, tokenId: 3 });
    assert.equal(refusalOf(state, login("bob", "a=1", "b=2")), "login_in_use");
    assert.equal(refusalOf(state, login("bob", "a=1")), null);
  });

  it("are refused if they are empty, too large or too many", () => {
    const many = (count: number) => Array.from({ length: count }, (_, at) => `a=${at}`);
    for (const change of [
      login("ann"),
      login("ann", "a="),
      login("ann", "a=1\r"),
      login("ann", ...many(accessLimits.claimsOfLogin + 1)),
      login("ann", `a=${"é".repeat(accessLimits.loginBytes / 2)}`),
      limit("ann", 0),
    ]) {
      assert.equal(refusalOf(state, change), "invalid", JSON.stringify(change));
    }
    assert.equal(refusalOf(state, limit("eve", 1)), "no_such_user");
    assert.equal(refusalOf(state, { type: "delete_login", user: "bob", id: 3 }), "no_such_login");
    const full = after(
      user("ann"),
      ...many(accessLimits.loginsOfUser).map((it) => login("ann", it)),
    );
    assert.equal(refusalOf(full, login("ann", "b=1")), "limit");
  });

  it("make no administrator: only a stored token does", () => {
    const ruled = after(user("ann", "admin"), token("ann", 1), login("ann", "a=1"));
    assert.equal(
      refusalOf(ruled, { type: "delete_token", user: "ann", id: 2 }),
      "last_administrator",
    );
  });
});

describe("users and roles in the meta shard", () => {
  async function founded(): Promise<MetaHarness> {
    const harness = await MetaHarness.create();
    harness.run({ type: "found", map: founding(newestFeatureLevel) });
    return harness;
  }

  const changes: readonly AccessChange[] = [
    { type: "put_role", name: "app", grants: [app] },
    { type: "put_role", name: "old", grants: [] },
    user("ann", "admin"),
    user("bob", "app"),
    user("eve"),
    token("ann", 1),
    token("bob", 2, 1000),
    login("bob", "sub=bob"),
    limit("bob", 10, 2 ** 40),
    limit("eve", null, 1),
    { type: "delete_role", name: "old" },
    { type: "delete_user", name: "eve" },
  ];

  it("stay off until every node understands them", async () => {
    const harness = await MetaHarness.create();
    harness.run({ type: "found", map: founding() });
    const outcome = harness.changeAccess(user("ann"));
    assert.equal(outcome.type === "refused" && outcome.code, "upgrade_pending");
    assert.equal(harness.machine.access, openAccess);
  });

  it("survive a restart and a snapshot, and are part of the digest", async () => {
    const harness = await founded();
    const digests = new Set([harness.machine.digest]);
    for (const change of changes) {
      const outcome: AccessOutcome = harness.changeAccess(change);
      assert.equal(outcome.type, "changed", JSON.stringify(outcome));
      digests.add(harness.machine.digest);
    }
    assert.equal(digests.size, changes.length + 1);
    const state = after(...changes);
    assert.deepEqual(plainAccess(harness.machine.access), plainAccess(state));
    assert.equal(state.epoch, changes.length);

    await harness.persist();
    assert.deepEqual(plainAccess(harness.open().access), plainAccess(state));
    assert.equal(await recomputeDigest(harness.machine), harness.machine.digest);

    const copy = await harness.copy();
    assert.deepEqual(plainAccess(copy.machine.access), plainAccess(state));
    assert.equal(copy.machine.digest, harness.machine.digest);
  });

  it("get more room at level 9, and keep their order through every change", async () => {
    const harness = await MetaHarness.create();
    harness.run({ type: "found", map: founding(8) });
    const add = (at: number) =>
      harness.changeAccess({ type: "put_role", name: `r${at}`, grants: [] });
    const checkStored = async () => {
      await harness.persist();
      const state = plainAccess(harness.machine.access);
      assert.deepEqual(plainAccess((await harness.copy()).machine.access), state);
      harness.machine = harness.open();
      assert.deepEqual(plainAccess(harness.machine.access), state);
    };
    const outcomes = Array.from({ length: 101 }, (_, at) => add(at));
    assert.partialDeepStrictEqual(outcomes[100], { reason: "a cluster has at most 100 roles" });
    await checkStored();
    harness.run({
      type: "change",
      ifEpoch: null,
      change: { type: "raiseFeatureLevel", featureLevel: 9 },
    });
    for (let at = 100; at < 400; at++) {
      assert.equal(add(at).type, "changed");
      harness.changeAccess({ type: "delete_role", name: `r${(at * 7) % 400}` });
      add((at * 3) % 400);
    }
    await checkStored();
    const roles = ["new", harness.machine.access.roles.keys()[50]].map((name) => ({
      name,
      grants: [app],
    }));
    const mark = {
      step: 1,
      phase: "done",
      backupId: "b",
      run: "r",
      attempt: 1,
      keys: 0,
      revision: Revision(1),
      lineage: "l",
    } as const;
    harness.run({ type: "restore", mark, access: { isOn: false, users: [], roles } });
    add(400);
    assert.deepEqual(
      harness.machine.access.roles.keys().slice(0, 2),
      roles.map(({ name }) => name),
    );
    await checkStored();
  });

  it("write only a few names again when one of many changes", async () => {
    const harness = await founded();
    Array.from({ length: 2000 }, (_, at) => harness.changeAccess(user(`tenant-${at}`)));
    await harness.persist();
    harness.changeAccess(user("ann"));
    const bytes = harness.machine.unstagedBytes;
    assert.ok(bytes > 0 && bytes < 2000, `${bytes} bytes`);
  });

  it("are read from commands of early builds, which had no ids", () => {
    const command = { type: "access", id: "x", change: user("ann"), by: node, atMs: 17 } as const;
    const bytes = encodeMetaCommand(command);
    assert.deepEqual(decodeMetaCommand(bytes), command);
    assert.deepEqual(decodeMetaCommand(bytes.subarray(0, -2)), { ...command, id: "17" });
  });

  it("change once if a node repeats a command because it has received no answer", async () => {
    const harness = await founded();
    harness.changeAccess(user("ann", "admin"));
    harness.changeAccess(token("ann", 1));
    harness.changeAccess(user("eve", "admin"));
    const by = { kind: "user", name: "eve" } as const;
    const promotion = user("bob", "admin");
    const removal = { type: "delete_user", name: "eve" } as const;
    const promoted = harness.changeAccess(promotion, { by, id: "promotion" });
    const removed = harness.changeAccess(removal, { by, id: "removal" });
    harness.changeAccess(user("bob"));
    const { access, digest } = harness.machine;
    await harness.persist();
    harness.machine = harness.open();
    // Eve is no longer an administrator, and bob must not become one again.
    assert.deepEqual(harness.changeAccess(promotion, { by, id: "promotion" }), promoted);
    assert.deepEqual(harness.changeAccess(removal, { by, id: "removal" }), removed);
    assert.deepEqual(plainAccess(harness.machine.access), plainAccess(access));
    assert.equal(harness.machine.digest, digest);
  });

  it("do not change when a change is refused", async () => {
    const harness = await founded();
    const { digest } = harness.machine;
    const outcome = harness.changeAccess({ type: "delete_user", name: "ann" });
    assert.equal(outcome.type === "refused" && outcome.code, "no_such_user");
    assert.equal(harness.machine.digest, digest);
    assert.deepEqual(plainAccess(harness.machine.access), plainAccess(openAccess));
  });
});
