import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { bodyOf } from "../../deploy/helm/flotilla/hooks/api.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { tags } from "./images.ts";
import type { Release } from "./release.ts";
import { Scene } from "./scene.ts";
import { lostOf } from "./writer.ts";

interface Cluster {
  readonly nodes: readonly { readonly node_id: string; readonly role: string }[];
  readonly shards: readonly { readonly voters: readonly string[] }[];
}

/** Both releases mount the claim `backups`. */
const backups = "--set=backups.existingClaim=backups";

/** The life of a release of the chart. `copy` is the release into which its backup is restored. */
export async function chartScenario(
  t: TestContext,
  release: Release,
  copy: Release,
): Promise<void> {
  await release.helm(`--set=image.tag=${tags.current}`, backups);
  await release.untilHealthy(3);
  const scene = new Scene(t, release, await release.client("flotilla-ca"));
  await scene.step("the chart is installed, and needs a token", async () => {
    await assert.rejects(release.flotilla("get", "any", "--token=wrong"), /token/);
  });
  await scene.step("a deleted pod returns", async () => {
    await release.kubectl("delete", "pod", "flotilla-1");
    await release.untilHealthy(3);
  });
  await upgrades(scene);
  await growth(scene);
  await scene.step("a backup is restored into a second release", () => restore(scene, copy));
}

async function clusterOf({ api }: Scene): Promise<Cluster> {
  return bodyOf<Cluster>(await api("GET", "/v1/cluster")) ?? assert.fail();
}

async function upgrades(scene: Scene): Promise<void> {
  const { release } = scene;
  await scene.step("helm upgrade turns on backups and etcd", async () => {
    await release.helm(
      "--set=backups.target=/var/backups/flotilla/scheduled",
      '--set-json=etcd.ports=[{"namespace":"default","port":2379}]',
    );
    await scene.assertImage(tags.current);
    await release.untilHealthy(3);
    const etcd = await release.client("flotilla-ca", "flotilla", 2379);
    assert.equal((await etcd("GET", "/readyz")).status, 200);
    await eventually("a scheduled backup", limits.jobMs, async () =>
      /complete/.exec(await release.flotilla("backups", "/var/backups/flotilla/scheduled")),
    );
  });
  await scene.step("an upgrade to a wrong image changes nothing", async () => {
    const before = await release.pods();
    const { code } = await release.tryHelm(`--set=image.tag=${tags.missing}`, "--timeout=10s");
    assert.notEqual(code, 0);
    assert.deepEqual(await release.pods(), before);
  });
  const repair = async (): Promise<void> => {
    await release.helm(`--set=image.tag=${tags.missing}`, "--no-hooks");
    await scene.breakAllPods();
    await release.helm(`--set=image.tag=${tags.current}`);
    await scene.assertImage(tags.current);
    await release.untilHealthy(3);
  };
  await scene.step("helm upgrade repairs a wrong image on all pods", repair, { isOutage: true });
}

async function growth(scene: Scene): Promise<void> {
  const { release } = scene;
  const resize = async (count: number, readers = 0): Promise<void> => {
    const founders = (await release.pods()).slice(0, 3);
    await release.helm(`--set=nodes=${count},readers.count=${readers}`);
    await release.untilHealthy(count);
    await eventually(`replicas on exactly ${count} of the nodes`, limits.jobMs, async () => {
      const { nodes, shards } = await clusterOf(scene);
      const holders = new Set(shards.flatMap((shard) => shard.voters));
      return nodes.length === count + readers && holders.size === count ? true : null;
    });
    await release.untilHealthy(count);
    assert.deepEqual((await release.pods()).slice(0, 3), founders);
  };
  await scene.step("three nodes grow to five", () => resize(5));
  await scene.step("without a valid token, no node is removed", async () => {
    await release.kubectl("create", "secret", "generic", "wrong", "--from-literal=token=wrong");
    const { code, stderr } = await release.tryHelm("--set=nodes=3,token.adminSecret=wrong");
    assert.notEqual(code, 0);
    assert.match(stderr, /--set token\.adminSecret=/);
    await release.untilHealthy(5);
  });
  await scene.step("five nodes shrink to three", () => resize(3));
  await scene.step("a removed node joins again, and so does a reader", async () => {
    await resize(4, 1);
    const reader = await release.client("flotilla-ca", "flotilla-reader");
    assert.deepEqual(await lostOf(reader, scene.writer.acknowledged), []);
    const readers = (await clusterOf(scene)).nodes.filter(({ role }) => role === "reader");
    assert.deepEqual(
      readers.map((node) => node.node_id),
      ["flotilla-reader-0"],
    );
  });
  await scene.step("both leave", () => resize(3));
}

async function restore({ release, writer }: Scene, copy: Release): Promise<void> {
  const folder = "/var/backups/flotilla/whole";
  const before = [...writer.acknowledged];
  await release.flotilla("backup", folder);
  await copy.helm(`--set=image.tag=${tags.current}`, backups);
  await copy.untilHealthy(3);
  const api = await copy.client(`${copy.name}-ca`);
  assert.deepEqual(await lostOf(api, before), before, "the second release must begin empty");
  await copy.flotilla("restore", folder);
  assert.deepEqual(await lostOf(api, before), []);
}
