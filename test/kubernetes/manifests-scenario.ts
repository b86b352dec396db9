import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { bodyOf } from "../../deploy/helm/flotilla/hooks/api.ts";
import { Authority } from "../../scripts/lib/authority.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { previousCommit, tags } from "./images.ts";
import type { Release } from "./release.ts";
import { Scene } from "./scene.ts";

const manifest = "deploy/kubernetes/flotilla.yml";

/** The life of an installation from the plain manifests of 0.2.0, until Helm takes it over. */
export async function manifestsScenario(t: TestContext, release: Release): Promise<void> {
  const file = join(await temporaryDirectory(t), "flotilla.yml");
  const apply = async (text: string, tag: string): Promise<void> => {
    const image = `image: flotilla:${tag}\n          imagePullPolicy: Never`;
    const changed = text.replace(/image: "?flotilla:local"?(\s+imagePullPolicy: \w+)?/, image);
    await writeFile(file, changed.replace("500m", "100m"));
    await release.kubectl("apply", `--filename=${file}`);
  };
  const restart = (): Promise<string> =>
    release.run("sh", join(root, "deploy/kubernetes/restart.sh"), release.namespace);
  const current = await readFile(join(root, manifest), "utf8");
  await createSecrets(release);
  const previous = await release.run("git", "-C", root, "show", `${previousCommit}:${manifest}`);
  await apply(previous, tags.previous);
  await release.untilReady(3);
  const scene = new Scene(t, release, await release.client("flotilla-tls"));
  await scene.step("restart.sh brings the new manifests to the pods", async () => {
    await apply(current, tags.previous);
    await restart();
    await scene.assertImage(tags.previous);
  });
  const repair = async (): Promise<void> => {
    await apply(current, tags.missing);
    await scene.breakAllPods();
    await apply(current, tags.previous);
    await restart();
    await scene.assertImage(tags.previous);
    await release.untilReady(3);
  };
  await scene.step("restart.sh repairs a wrong image on all pods", repair, { isOutage: true });
  await scene.step("Helm takes the installation over, and upgrades it from 0.2.0", async () => {
    const values = `image.tag=${tags.current},tls.source=secret,token.existingSecret=flotilla`;
    await release.helm("--take-ownership", "--force-conflicts", `--set=${values},memory=768Mi`);
    await scene.assertImage(tags.current);
    await release.untilHealthy(3);
    const cluster = bodyOf<{ feature_level: number }>(await scene.api("GET", "/v1/cluster"));
    assert.ok((cluster?.feature_level ?? 0) > 3, "the level must rise above that of 0.2.0");
    const budget = ["printenv", "FLOTILLA_MEMORY_BUDGET"];
    assert.equal(Number(await release.kubectl("exec", "flotilla-0", "--", ...budget)), 768 << 20);
  });
}

/** Creates the token, and the certificate that cert-manager would issue. */
async function createSecrets(release: Release): Promise<void> {
  const { authority } = await Authority.create("flotilla authority");
  const ids = ["flotilla-0", "flotilla-1", "flotilla-2"];
  const service = `flotilla.${release.namespace}.svc.cluster.local`;
  const { certificate, key } = await authority.issue({
    names: ["localhost", "flotilla", service, ...ids.map((id) => `${id}.flotilla-peers`)],
    nodes: ids.map((id) => ({ cluster: "flotilla", id })),
    days: 1,
  });
  const secrets = {
    flotilla: { token: randomBytes(32).toString("hex") },
    "flotilla-tls": { "tls.crt": certificate, "tls.key": key, "ca.crt": authority.certificate },
  };
  for (const [name, entries] of Object.entries(secrets)) {
    const flags = Object.entries(entries).map((entry) => `--from-literal=${entry.join("=")}`);
    await release.kubectl("create", "secret", "generic", name, ...flags);
  }
}
