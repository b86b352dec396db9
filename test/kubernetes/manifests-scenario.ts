import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Authority } from "../../scripts/lib/authority.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { root } from "../tiers.ts";
import { previousCommit, tags } from "./images.ts";
import type { Release } from "./release.ts";
import { Scene } from "./scene.ts";

const manifest = "deploy/kubernetes/flotilla.yml";
const firstStep = "kubectl apply upgrades the manifests and the image of 0.8.0";

/** The life of an installation from the plain manifests, until Helm takes it over. */
export async function manifestsScenario(
  t: TestContext,
  release: Release,
  steps: RegExp,
): Promise<void> {
  const current = await readFile(join(root, manifest), "utf8");
  const previous = await release.run("git", "-C", root, "show", `${previousCommit}:${manifest}`);
  const apply = async (replicas: number, format = "text"): Promise<void> => {
    await release.apply(adapted(current, tags.current, replicas, format));
    await release.untilRolled("flotilla");
  };
  await createSecrets(release);
  await (steps.test(firstStep) ? release.apply(adapted(previous, tags.previous)) : apply(3));
  await release.untilHealthy(3);
  // From here on, the first token is not valid, and Kubernetes knows no other.
  await release.flotilla("user", "put", "ann", "admin");
  release.token = (await release.flotilla("token", "create", "ann")).trim();
  const scene = new Scene(t, release, await release.client("flotilla-tls"), steps);
  await scene.step(firstStep, async () => {
    await apply(3);
    await scene.assertImage(tags.current);
    await assert.rejects(release.kubectl("exec", "flotilla-0", "--", "flotilla", "jobs"), /token/);
  });
  // While all pods are terminating, the service still leads to the one that stops.
  const name = "pods that are deleted together stop one after another";
  await scene.step(name, () => deleteAll(release), { isOutage: true });
  await scene.step(
    "kubectl apply grows to five nodes, and shrinks with a new setting",
    async () => {
      await apply(5);
      await scene.untilSize(5);
      await apply(3, "json");
      await scene.untilSize(3);
      assert.match(await release.kubectl("logs", "flotilla-0", "--tail=1"), /^\{"level"/);
    },
  );
  await scene.step("kubectl scale brings a pod back to its claim, and removes it", async () => {
    for (const count of [4, 3]) {
      await release.kubectl("scale", "sts/flotilla", `--replicas=${count}`);
      await scene.untilSize(count);
    }
  });
  await scene.step("Helm takes the installation over", () => takeOver(scene));
  await scene.lastStep("the deletion of the namespace stops all pods", async () => {
    await release.kubectl("delete", "namespace", release.namespace, "--wait=false");
    await scene.untilGone();
  });
}

async function deleteAll(release: Release): Promise<void> {
  const old = (await release.pods()).map(({ uid }) => uid);
  await release.kubectl("delete", "pods", release.selector, "--wait=false");
  await eventually("three new pods", 2 * limits.jobMs, async () => {
    await delay(1000);
    const pods = await release.pods();
    const working = pods.filter(({ uid, isReady }) => isReady || old.includes(uid));
    assert.ok(working.length >= 2, JSON.stringify(pods));
    return pods.filter(({ isReady }) => isReady).length === 3 || null;
  });
  await release.untilHealthy(3);
}

async function takeOver(scene: Scene): Promise<void> {
  const { release } = scene;
  const values = `image.tag=${tags.current},tls.source=secret,token.existingSecret=flotilla`;
  const flags = ["--take-ownership", "--force-conflicts", "--wait"];
  await release.install(...flags, `--set=${values},memory=768Mi`);
  await release.untilHealthy(3);
  const budget = ["printenv", "FLOTILLA_MEMORY_BUDGET"];
  assert.equal(Number(await release.kubectl("exec", "flotilla-0", "--", ...budget)), 768 << 20);
}

/** Returns the manifests with the changes that an operator would make in them. */
function adapted(text: string, tag: string, replicas = 3, format = "text"): string {
  const settings = Object.entries({ FLOTILLA_SHARDS: "2", FLOTILLA_LOG_FORMAT: format });
  const variables = settings.map(([name, value]) => `$1  - ${JSON.stringify({ name, value })}\n`);
  return text
    .replace("flotilla:local", `flotilla:${tag}`)
    .replace("IfNotPresent", "Never")
    .replace("500m", "100m")
    .replace(/^ {6}affinity:\n( {8}.*\n)+/m, "")
    .replace("replicas: 3", `replicas: ${replicas}`)
    .replace(/^( +)env:\n/m, `$&${variables.join("")}`);
}

/** Creates the token, and a certificate for five pods, such as cert-manager would issue. */
async function createSecrets(release: Release): Promise<void> {
  const { authority } = await Authority.create("flotilla authority");
  const ids = [0, 1, 2, 3, 4].map((at) => `flotilla-${at}`);
  const end = `${release.namespace}.svc`;
  const pods = ids.flatMap((id) => [`${id}.flotilla-peers`, `${id}.flotilla-peers.${end}`]);
  const { certificate, key } = await authority.issue({
    names: ["localhost", "flotilla", `flotilla.${end}.cluster.local`, ...pods],
    nodes: ids.map((id) => ({ cluster: "flotilla", id })),
    days: 1,
  });
  await release.createSecret("flotilla", { token: randomBytes(32).toString("hex") });
  const files = { "tls.crt": certificate, "tls.key": key, "ca.crt": authority.certificate };
  await release.createSecret("flotilla-tls", files);
}
