// The program that cli.ts runs in its namespaces: scenarios.ts IMAGES CGROUP.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import type { ApiServer } from "../ecosystem/support/api-server.ts";
import { Programs } from "../ecosystem/support/programs.ts";
import { chartScenario } from "./chart-scenario.ts";
import { startKubernetes } from "./machine.ts";
import { manifestsScenario } from "./manifests-scenario.ts";
import { Release } from "./release.ts";

assert.equal(process.ppid, 1, "run `npm run test:kubernetes`, which isolates this program");

const [images = "", cgroup = ""] = process.argv.slice(2);
// cli.ts removes the directory, when the mounts in it have ended together with their namespace.
const programs = await Programs.open({ after: () => {} });
let api: ApiServer;

before(async () => {
  api = await startKubernetes(programs, images, cgroup);
});
after(() => programs.kill());

/** Runs a scenario in a namespace that admits only restricted pods, and then stops its nodes. */
async function inNamespace(name: string, run: (release: Release) => Promise<void>): Promise<void> {
  const labels = { "pod-security.kubernetes.io/enforce": "restricted" };
  await api.must("POST", "/api/v1/namespaces", { metadata: { name, labels } });
  const release = new Release(programs, "flotilla", name);
  try {
    await run(release);
  } catch (error) {
    console.error(await release.report());
    throw error;
  } finally {
    await release.kubectl("delete", "statefulsets", "--all", "--cascade=foreground");
  }
}

test("the chart loses no acknowledged write", (t) =>
  inNamespace("chart", async (release) => {
    await api.must("POST", "/api/v1/namespaces/chart/persistentvolumeclaims", {
      metadata: { name: "backups" },
      spec: {
        accessModes: ["ReadWriteMany"],
        storageClassName: "shared",
        resources: { requests: { storage: "1Gi" } },
      },
    });
    await chartScenario(t, release, new Release(programs, "flotilla-copy", "chart"));
  }));

test("the manifests lose no acknowledged write", (t) =>
  inNamespace("manifests", (release) => manifestsScenario(t, release)));
