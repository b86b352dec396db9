// All routes and all of etcd's methods, while some shards lack their majority or have halted.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { connect } from "node:http2";
import { join } from "node:path";
import { test } from "node:test";
import { grpcMethods } from "../../server/protocols/etcd/methods.ts";
import "../../server/protocols/etcd/services/locks.ts";
import { endOf, frameOf, openCall } from "../etcd/raw-calls.ts";
import { operationsOf } from "../server/examples.ts";
import { isFullRun, limits, notInGate } from "../support/limits.ts";
import { complaintsOf, type Fault, type Scene, startScene } from "./outage-scene.ts";
import { type Case, routeCases, type Sent } from "./outage-table.ts";

interface Prepared extends Case {
  readonly id: string;
  readonly sent: Sent;
  readonly via: number;
  readonly isOnLost: boolean;
}

/** The full run sends each case to three nodes, because a node may or may not have a replica. */
const copies = isFullRun ? [0, 1, 2] : [0];

/** Makes the requests of all cases, and creates what they need. */
async function prepare({ badTag, goodTags, place }: Scene): Promise<Prepared[]> {
  const prepared: Prepared[] = [];
  const plans = Object.entries(routeCases).flatMap(([id, cases]) =>
    cases.flatMap((each) =>
      (each.need === "own" ? [true, false] : [true]).flatMap((isOnLost) =>
        (each.need === "change" ? [0] : copies).map(() => ({ ...each, id, isOnLost })),
      ),
    ),
  );
  const tasks = plans.map((plan, at) => {
    const wide = `case-${at}-x`;
    const own = `${plan.isOnLost ? badTag : goodTags[1]}${wide}`;
    const names = { ...place, own, good: `${goodTags[0]}${wide}`, wide };
    const run = async () => {
      prepared[at] = { ...plan, via: at, sent: await plan.make(names) };
      return null;
    };
    return [plan.id, run] as const;
  });
  assert.deepEqual(await complaintsOf(tasks, 8), []);
  return prepared;
}

/** The refusals of the running test. Their times are only reported. */
const refusals: { request: string; ms: number }[] = [];

/** Returns what is wrong with the answer to a request, or null. */
async function judge(scene: Scene, { need, sent, via, isOnLost, status }: Prepared) {
  const startedMs = performance.now();
  const answer = await scene.ask(via, sent);
  // Batches and streams have their errors in the body of a success.
  const isRefusal = answer.status >= 500 || /"status":5\d\d,"detail"/.test(answer.text);
  const said = `${answer.status} ${answer.text}`;
  if (isRefusal) {
    refusals.push({ request: sent[0], ms: Math.round(performance.now() - startedMs) });
  }
  if (isRefusal !== (scene.isRefused(need, isOnLost) ?? isRefusal)) {
    return `must ${isRefusal ? "work" : "be refused"}: ${said}`;
  }
  if (!isRefusal) {
    const hasWorked = status === undefined ? answer.status < 300 : answer.status === status;
    return hasWorked || (need === "change" && [404, 409].includes(answer.status)) ? null : said;
  }
  const cause =
    scene.dead.length > 0 ? `"missing_voters":${JSON.stringify(scene.dead)}` : '"is_halted":true';
  const isTold = answer.text.includes(cause) && answer.text.includes('"applied":"no"');
  return isTold || (sent[0].startsWith("HEAD") && answer.status === 503) ? null : said;
}

const key = Buffer.from("a");
const leader = { name: key, key, rev: 1 };

/** A request for each of etcd's methods. Those in `local` need no majority of the namespace. */
const etcdCalls: Record<string, object> = {
  Range: { key },
  Put: { key },
  DeleteRange: { key },
  Txn: { success: [{ request_put: { key } }] },
  Compact: { revision: 1 },
  Watch: { create_request: { key } },
  LeaseGrant: { TTL: 60 },
  LeaseRevoke: { ID: 1 },
  LeaseKeepAlive: { ID: 1 },
  LeaseTimeToLive: { ID: 1 },
  LeaseLeases: {},
  Lock: { name: key, lease: 1 },
  Unlock: { key },
  Campaign: { name: key, lease: 1 },
  Proclaim: { leader },
  Resign: { leader },
  Leader: { name: key },
  Observe: { name: key },
  Status: {},
  Alarm: {},
  Defragment: {},
  MemberList: {},
  AuthStatus: {},
  Authenticate: { name: "root" },
};
const local = ["Status", "MemberList", "AuthStatus", "Authenticate"];

/** Calls a method of etcd. Its only words for "not done" are `no leader`. */
async function judgeEtcd(scene: Scene, url: string, path: string) {
  const { name, requestType } = grpcMethods.get(path) ?? assert.fail();
  const isRefused = scene.isRefused("namespace", true) === true && !local.includes(name);
  if (name === "Observe" && !isRefused) {
    // It waits for a leader of the election.
    return null;
  }
  const session = connect(url);
  // As in etcd, a stream outlasts an outage unless it requires a leader.
  const hasleader = String(name === "Watch" || name === "Observe");
  const headers = { ":path": path, hasleader, ...(scene.token && { token: scene.token }) };
  const call = openCall(session, "", headers);
  call.setTimeout(limits.stepMs, () => call.close());
  const answered = new Promise<string>((resolve) => call.once("data", () => resolve("0 OK")));
  const ended = endOf(call);
  call.write(frameOf(requestType.name, { password: scene.token, ...etcdCalls[name] }));
  if (name !== "LeaseKeepAlive" && name !== "Watch") {
    call.end();
  }
  const end = await Promise.race([ended, answered]).finally(() => session.destroy());
  const isRight = isRefused ? /^14 .*no(%20| )leader$/.test(end) : !/^(14|reset) /.test(end);
  return isRight ? null : end;
}

const faults: readonly (readonly [string, Fault, object])[] = [
  ["two of five nodes are dead", { kind: "data", hasUsers: true }, {}],
  ["shard 0 lacks its majority, too", { kind: "meta", hasUsers: true }, {}],
  ["it does so without users", { kind: "meta", hasUsers: false }, notInGate],
  ["a shard has halted", { kind: "halt", hasUsers: false }, {}],
];

for (const [what, fault, options] of faults) {
  test(`each request works or is refused at once, if ${what}`, options, async (context) => {
    const scene = await startScene(context, fault);
    const ids = operationsOf(await scene.place.before("GET /openapi.json")).map(({ operation }) =>
      operation.operationId.replace(/64$/, ""),
    );
    // OpenAPI has no place for the methods LOCK and UNLOCK.
    const routes = new Set([...ids, "lockTerraformState", "unlockTerraformState"]);
    assert.deepEqual(new Set(Object.keys(routeCases)), routes, "see outage-table.ts");
    const methods = [...grpcMethods].map(([path, { name }]) => ({ path, name }));
    assert.deepEqual(new Set(Object.keys(etcdCalls)), new Set(methods.map(({ name }) => name)));

    const prepared = await prepare(scene);
    await scene.strike();
    const tasksOf = (cases: readonly Prepared[]) =>
      cases.map((each) => [`${each.id} ${each.sent[0]}`, () => judge(scene, each)] as const);
    const calls = scene.alive.flatMap(({ id, etcd }) =>
      methods.map(
        ({ path, name }) =>
          [`${name} on ${id}`, () => judgeEtcd(scene, etcd["default"] ?? "", path)] as const,
      ),
    );
    const { changes = [], others = [] } = Object.groupBy(prepared, ({ need }) =>
      need === "change" ? "changes" : "others",
    );
    const complaints = [
      ...(await complaintsOf([...tasksOf(others), ...calls], 12)),
      ...(await complaintsOf(tasksOf(changes), 1)),
    ];
    assert.deepEqual(complaints, []);
    // An upgrade in place replaces the installation below a running node.
    const modules = await readFile(join(scene.folder, "modules"), "utf8");
    assert.equal(modules, "", "a ready node loads no module");
    const slowest = refusals.splice(0).toSorted((a, b) => b.ms - a.ms);
    context.diagnostic(`${slowest.length} refusals: ${JSON.stringify(slowest.slice(0, 3))}`);
    for (const list of ["users", "roles", "namespaces"]) {
      const current = await scene.ask(0, [`GET /v1/${list}`]);
      assert.equal(current.text.includes("consistency=stale"), fault.kind === "meta", list);
      const { text } = await scene.ask(0, [`GET /v1/${list}?consistency=stale`]);
      assert.equal(JSON.parse(text).is_stale, fault.kind === "meta" || undefined, list);
    }
  });
}
