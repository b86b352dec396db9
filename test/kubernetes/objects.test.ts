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

  await t.test(
    "changes the previous release's objects in place, with kubectl and Helm",
    async () => {
      const release = await releaseIn("previous");
      const path = "deploy/kubernetes/flotilla.yml";
      const ids = (): Promise<string> =>
        release.kubectl("get", "statefulsets,services,pdb,netpol", "--output=jsonpath={..uid}");
      await release.apply(
        await release.run("git", "-C", root, "show", `${previousCommit}:${path}`),
      );
      const before = await ids();
      await release.apply(await readFile(join(root, path), "utf8"));
      const values = "--set=tls.source=secret,token.existingSecret=flotilla";
      await release.install("--take-ownership", "--force-conflicts", values);
      assert.equal(await ids(), before);
    },
  );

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
});
