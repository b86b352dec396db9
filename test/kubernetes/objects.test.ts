import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { ApiServer } from "../ecosystem/support/api-server.ts";
import { Programs, whyMissing } from "../ecosystem/support/programs.ts";
import { startEtcd } from "../ecosystem/support/servers.ts";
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
  const apply = async (release: Release, text: string): Promise<void> => {
    await writeFile(join(programs.directory, "objects.yml"), text);
    await release.kubectl("apply", "--warnings-as-errors", "--filename=objects.yml");
  };

  await t.test("accepts all objects without a warning, and their pods as restricted", async () => {
    const release = await releaseIn("all");
    const text = await helm("template", "shop", chart, "--namespace=all", allValues);
    await apply(release, text);
    await assert.rejects(apply(release, text.replace("minReadySeconds", "minReady")), /minReady/);
  });

  await t.test("keeps the token and the authority in an upgrade", async () => {
    const release = await releaseIn("secrets");
    const secrets = (): Promise<string> =>
      release.kubectl("get", "secrets", "flotilla", "flotilla-ca", "--output=jsonpath={..data}");
    await release.helm("--no-hooks");
    const first = await secrets();
    await release.helm("--no-hooks", "--set=nodes=5");
    assert.match(first, /token.*ca\.key/);
    assert.equal(await secrets(), first);
  });

  await t.test("changes the objects of 0.2.0 in place, with kubectl and with Helm", async () => {
    const release = await releaseIn("previous");
    const path = "deploy/kubernetes/flotilla.yml";
    const ids = (): Promise<string> =>
      release.kubectl("get", "statefulsets,services,pdb,netpol", "--output=jsonpath={..uid}");
    await apply(release, await release.run("git", "-C", root, "show", `${previousCommit}:${path}`));
    const before = await ids();
    await apply(release, await readFile(join(root, path), "utf8"));
    const values = "--set=tls.source=secret,token.existingSecret=flotilla";
    await release.helm("--no-hooks", "--take-ownership", "--force-conflicts", values);
    assert.equal(await ids(), before);
  });
});
