import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { unpackRelease } from "../e2e/previous-release.ts";
import { freePorts } from "../support/cluster.ts";
import { flotillaWith } from "../support/command.ts";
import { eventually, until } from "../support/eventually.ts";
import { limits, notInGate } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { readArchive, readFiles, releasesWith, writeFiles } from "./archive.ts";
import { Checkout, killDuringStart, type RunningNode } from "./checkout.ts";
import { send } from "./directory.ts";
import { doubtfulKeys, type RecordedCluster, Trio } from "./killed.ts";
import { checkProbes } from "./probes.ts";

const checkout = new Checkout(root);
/** The probes of data that a recovery keeps. It ends locks and claims. */
const survives = /^GET \/v1\/(kv\?prefix=[knp]\/|kv\/p\/large|users|roles|terraform)/;

async function unpacked(context: TestContext, release: string) {
  const folder = await temporaryDirectory(context);
  const recorded = readArchive<RecordedCluster>(`${release}.killed`);
  await writeFiles(recorded.files, folder);
  return { recorded, folder };
}

/** Returns an earlier release. Skips the test if this copy lacks its commit. */
async function checkoutOf(context: TestContext, commit: string): Promise<Checkout | null> {
  const folder = await temporaryDirectory(context);
  if ((await unpackRelease({ commit }, folder)) === null) {
    context.skip(`this copy lacks the commit ${commit}`);
    return null;
  }
  return new Checkout(folder);
}

/** Checks that each node has the same keys, and that the last one gives the recorded answers. */
async function checkWhole(urls: readonly string[], { probes, administrator }: RecordedCluster) {
  for (const key of doubtfulKeys) {
    const reads = urls.map((url) => send(url, [`GET /v1/kv/${key}`, null, administrator]));
    const statuses = (await Promise.all(reads)).map(({ status }) => status);
    assert.match(statuses.join(), /^(200|404)(,\1)*$/, key);
  }
  await checkProbes(urls.at(-1) ?? "", probes);
}

for (const release of releasesWith("killed")) {
  test(
    `three killed nodes of ${release} with unequal logs have all acknowledged data`,
    release === "200dab47" ? {} : notInGate,
    async (context) => {
      const { recorded, folder } = await unpacked(context, release);
      await using trio = await Trio.onRecordedPorts(folder);
      await checkWhole(await trio.serve(checkout), recorded);
    },
  );

  test(
    `three killed nodes of ${release} have it, too, if their first start is killed`,
    release === "71e48ee9" ? {} : notInGate,
    async (context) => {
      const { recorded, folder } = await unpacked(context, release);
      await using trio = await Trio.onRecordedPorts(folder);
      await killDuringStart(folder, () => trio.start(checkout));
      await checkWhole(await trio.serve(checkout), recorded);
    },
  );

  test(
    `the only survivor of ${release} serves after a recovery`,
    release === "35b31dbc" ? {} : notInGate,
    async (context) => {
      const { recorded, folder } = await unpacked(context, release);
      await using trio = await Trio.onRecordedPorts(folder);
      // Otherwise, access control would refuse the requests before their routes do.
      const [node] = trio.start(checkout, [0], ["--revocation-delay-max=none"]);
      const token = recorded.administrator["authorization"]?.replace("Bearer ", "");
      const variables = { FLOTILLA_ENDPOINTS: node.url, ...(token && { FLOTILLA_TOKEN: token }) };
      const flotilla = flotillaWith(folder, variables);
      await until("n1 misses the others", async () =>
        (await (await fetch(`${node.url}/readyz`)).text()).includes("no majority"),
      );
      if (!["0.7.0", "0.8.0", "0.9.0"].includes(release)) {
        await checkNotServing(node, recorded);
      }
      const id = await eventually("there is a plan", limits.settleMs, async () => {
        const { stdout, stderr } = await flotilla("recover", "plan");
        return (
          /recover apply (\w+)/.exec(stdout)?.[1] ?? Promise.reject(new Error(stdout + stderr))
        );
      });
      const applied = await flotilla("recover", "apply", id);
      assert.equal(applied.code, 0, applied.stdout + applied.stderr);
      await node.ready();
      await checkProbes(
        node.url,
        recorded.probes.filter(({ request }) => survives.test(request[0])),
      );
    },
  );
}

/** Checks a node that cannot raise its level. */
async function checkNotServing({ url, log }: RunningNode, { administrator }: RecordedCluster) {
  const readiness = await fetch(`${url}/readyz`);
  assert.equal(readiness.status, 503);
  assert.match(await readiness.text(), /the feature level must first rise to 8/);
  assert.match(log, /raising the feature level to 8 before this node serves/);
  for (const line of ["GET /v1/kv/k/0?consistency=stale&", "GET /v1/kv?", "DELETE /v1/kv/k/0?"]) {
    const answer = await send(url, [`${line}timeout=50ms`, null, administrator]);
    assert.partialDeepStrictEqual(answer, { status: 503, body: { code: "starting" } }, line);
  }
}

test("a node beside running nodes of 0.6.0 changes no file, and serves after they have stopped", async (context) => {
  const release = await checkoutOf(context, "b9f8ac64");
  if (release === null) {
    return;
  }
  const { recorded, folder } = await unpacked(context, "0.6.0");
  await using trio = await Trio.onRecordedPorts(folder);
  const older = trio.start(release, [1, 2]);
  await Promise.all(older.map((node) => node.ready()));
  const before = await readFiles(join(folder, "n1"));
  const peer = `--join=127.0.0.1:${Number(new URL(older[0].url).port) + 1}`;
  await using newcomer = checkout.start(join(folder, "new"), await freePorts(3), [peer]);
  for (const node of [...trio.start(checkout, [0]), newcomer]) {
    await node.says(/level 7.*stop all nodes.*or first upgrade node by node to 0\.8\.0/);
    assert.deepEqual(await node.ended, [1, null]);
  }
  const [patient] = trio.start(checkout, [0]);
  await Promise.all(older.map((node) => node.freeze(6_000)));
  await patient.says(/level 7.*stop all nodes/);
  assert.deepEqual(await readFiles(join(folder, "n1")), before);
  assert.ok(!existsSync(join(folder, "new")));
  await trio.kill();
  await checkWhole(await trio.serve(checkout), recorded);
  assert.match(trio.nodes[0].log, /the feature level has risen from 7 to 8/);
});

test("a node stops when older nodes return, because a recovery would take them for lost", async (context) => {
  const older = await checkoutOf(context, "b9f8ac64");
  if (older === null) {
    return;
  }
  const { folder } = await unpacked(context, "0.6.0");
  await using trio = await Trio.onRecordedPorts(folder);
  const [node] = trio.start(checkout, [0]);
  await node.says(/raising the feature level/);
  trio.start(older, [1, 2]);
  await node.says(/level 7.*stop all nodes/);
  assert.deepEqual(await node.ended, [1, null]);
});

test("a founder of 0.1.0 that has no address of its peers changes no file beside them", async (context) => {
  const older = await checkoutOf(context, "5aaf3e4c");
  if (older === null) {
    return;
  }
  const folder = await temporaryDirectory(context);
  const port = await freePorts(6);
  const [first, second] = [join(folder, "n1"), join(folder, "n2")];
  await using founder = older.start(first, port);
  await founder.ready();
  await using joined = older.start(second, port + 3, [`--join=127.0.0.1:${port + 1}`]);
  await joined.ready();
  await founder.kill("SIGTERM");
  const before = await readFiles(first);
  await using node = checkout.start(first, port);
  await node.says(/level 2.*stop all nodes/);
  assert.deepEqual(await readFiles(first), before);
});

test("a node does not join through a node of 0.8.0 whose peers are older", async (context) => {
  const older = await checkoutOf(context, "b9f8ac64");
  const previous = await checkoutOf(context, "074baaaf");
  if (older === null || previous === null) {
    return;
  }
  const { folder } = await unpacked(context, "0.6.0");
  await using trio = await Trio.onRecordedPorts(folder);
  const nodes = [...trio.start(previous, [0]), ...trio.start(older, [1, 2])];
  await Promise.all(nodes.map((node) => node.ready()));
  const peer = `--join=127.0.0.1:${Number(new URL(nodes[0].url).port) + 1}`;
  await using newcomer = checkout.start(join(folder, "new"), await freePorts(3), [peer]);
  await newcomer.says(/level 7.*stop all nodes/);
  assert.ok(!existsSync(join(folder, "new")));
});
