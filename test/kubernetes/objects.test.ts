import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { ApiServer } from "../ecosystem/support/api-server.ts";
import { Programs, whyMissing } from "../ecosystem/support/programs.ts";
import { startEtcd } from "../ecosystem/support/servers.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { allValues, helm } from "./helm.ts";
import { previousCommit } from "./images.ts";
import { chart, Release } from "./release.ts";

/** Release 0.3.0, the last whose pods have no guard. */
const unguardedCommit = "35b31dbc";

const skip =
  whyMissing("kubernetes-helm", "helm") ||
  whyMissing("etcd") ||
  whyMissing("kubernetes-server", "kube-apiserver") ||
  whyMissing("kubernetes-client", "kubectl");

test("a real kube-apiserver", { skip }, async (t) => {
  const programs = await Programs.open(t);
  const api = await ApiServer.start(programs, [await startEtcd(programs)], []);
  await writeFile(join(programs.directory, "kubeconfig"), api.kubeconfig);
  const releaseIn = async (name: string): Promise<Release> => {
    const labels = { "pod-security.kubernetes.io/warn": "restricted" };
    await api.must("POST", "/api/v1/namespaces", { metadata: { name, labels } });
    return new Release(programs, "flotilla", name);
  };

  await t.test("accepts all objects without a warning, and their pods as restricted", async () => {
    const release = await releaseIn("all");
    const text = await helm("template", "shop", chart, "--namespace=all", allValues);
    await release.apply(text);
    await assert.rejects(release.apply(text.replace("minReadySeconds", "minReady")), /minReady/);
  });

  await t.test("keeps the token and the authority in an upgrade", async () => {
    const release = await releaseIn("secrets");
    const secrets = (): Promise<string> =>
      release.kubectl("get", "secrets", "flotilla", "flotilla-ca", "--output=jsonpath={..data}");
    await release.install();
    const first = await secrets();
    await release.install("--set=nodes=5");
    assert.match(first, /token.*ca\.key/);
    assert.equal(await secrets(), first);
  });

  for (const [version, commit] of Object.entries({
    "0.2.0": "71e48ee9",
    "0.3.0": unguardedCommit,
    "0.4.0": "4b5ac6a5",
    "0.5.0": "56d4cbed",
    "0.6.0": "b9f8ac64",
    "0.7.0": "23d10c67",
    "0.8.0": previousCommit,
  })) {
    await t.test(`changes the objects of ${version} in place, with kubectl and Helm`, async () => {
      const release = await releaseIn(`at-${commit}`);
      const path = "deploy/kubernetes/flotilla.yml";
      const ids = (): Promise<string> =>
        release.kubectl("get", "statefulsets,services,pdb,netpol", "--output=jsonpath={..uid}");
      await release.apply(await release.run("git", "-C", root, "show", `${commit}:${path}`));
      const before = await ids();
      await release.apply(await readFile(join(root, path), "utf8"));
      const values = "--set=tls.source=secret,token.existingSecret=flotilla";
      await release.install("--take-ownership", "--force-conflicts", values);
      assert.equal(await ids(), before);
    });
  }

  await t.test("upgrades voters that share a machine only if that is allowed", async () => {
    const release = await releaseIn("shared");
    const previous = await release.previousChart(await temporaryDirectory(t));
    await release.helm("install", "flotilla", previous);
    await release.kubectl("create", "serviceaccount", "default");
    const { spec } = JSON.parse(await release.kubectl("get", "sts/flotilla", "--output=json"));
    spec.template.spec.volumes.push({ name: "data", emptyDir: {} });
    const place = (at: number, nodeName: string): Promise<void> => {
      const pod = {
        metadata: { name: `flotilla-${at}` },
        spec: { ...spec.template.spec, nodeName },
      };
      return release.apply(JSON.stringify({ apiVersion: "v1", kind: "Pod", ...pod }));
    };
    const rulesAfter = async (...flags: string[]): Promise<readonly string[]> => {
      await release.helm("upgrade", "flotilla", chart, ...flags);
      const output = "--output=jsonpath={..podAntiAffinity}";
      const rules = JSON.parse(await release.kubectl("get", "sts/flotilla", output));
      return Object.keys(rules).map((name) => name.replace(/During.*/, ""));
    };
    await place(0, "a");
    await place(1, "b");
    assert.deepEqual(await rulesAfter("--reuse-values"), ["required"]);
    await place(2, "a");
    await assert.rejects(rulesAfter(), /flotilla-0 and flotilla-2 share the machine a/);
    assert.deepEqual(await rulesAfter("--set=allowSharedMachines=true"), ["preferred"]);
  });

  await t.test("upgrades chart 0.3.0 unless that endangers its pods, and rolls back", async () => {
    await upgradeUnguarded(await releaseIn("unguarded"), programs.directory);
  });
});

async function upgradeUnguarded(release: Release, folder: string): Promise<void> {
  const previous = await release.previousChart(folder, unguardedCommit);
  await release.helm("install", "flotilla", previous, "--no-hooks", "--set=nodes=4");
  // No controller runs here, so the test creates the pods and says which are ready.
  await release.kubectl("create", "serviceaccount", "default");
  const { spec } = JSON.parse(await release.kubectl("get", "sts/flotilla", "--output=json"));
  spec.template.spec.volumes.push({ name: "data", emptyDir: {} });
  const items = [0, 1, 2, 3].map((at) => {
    const metadata = { name: `flotilla-${at}` };
    return { apiVersion: "v1", kind: "Pod", metadata, spec: spec.template.spec };
  });
  await release.apply(JSON.stringify({ apiVersion: "v1", kind: "List", items }));
  const setReady = async (...pods: number[]): Promise<void> => {
    const patch = '--patch={"status":{"conditions":[{"type":"Ready","status":"True"}]}}';
    for (const at of pods) {
      await release.kubectl("patch", `pod/flotilla-${at}`, "--subresource=status", patch);
    }
  };
  const upgrade = (...flags: string[]) => release.install("--reuse-values", ...flags);
  await upgrade("--dry-run=server");
  await setReady(1, 2);
  await assert.rejects(upgrade(), /flotilla-1 has no guard yet.*flotilla-0 is not ready/);
  await upgrade("--dry-run=server", "--set=rollout.enabled=false");
  await setReady(0);
  await assert.rejects(upgrade("--set=nodes=3"), /flotilla-3 has no guard yet/);
  // The highest pod is still down, as after a failed upgrade.
  await upgrade();
  const state = (): Promise<string> => {
    const pod = [
      "serviceAccountName",
      "securityContext.runAsUser",
      "terminationGracePeriodSeconds",
    ];
    const fields = ["updateStrategy.type", ...pod.map((field) => `template.spec.${field}`)];
    const output = `--output=jsonpath=${fields.map((field) => `{.spec.${field}}`).join(" ")}`;
    return release.kubectl("get", "sts/flotilla", output);
  };
  assert.equal(await state(), "RollingUpdate flotilla 1000 960");
  await release.helm("rollback", "flotilla", "1", "--no-hooks");
  assert.equal(await state(), "OnDelete  1000 60");
}
