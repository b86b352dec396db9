// The program that cli.ts runs in the namespaces of machine.ts: scenarios.ts DIRECTORY STEPS.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdir } from "node:fs/promises";
import { hostname } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { chartScenario } from "./chart-scenario.ts";
import { manifestsScenario } from "./manifests-scenario.ts";
import { Release } from "./release.ts";
import { standbyScenario } from "./standby-scenario.ts";

assert.equal(hostname(), "machine", "run `npm run test:kubernetes`, which isolates this program");

const [directory = "", pattern = ""] = process.argv.slice(2);
const steps = new RegExp(pattern);
const env = { PATH: process.env["PATH"], HOME: directory };
const volumeCount = 8;

/** Runs a scenario in a new namespace that admits only restricted pods, and then deletes that. */
async function inNamespace(name: string, run: (release: Release) => Promise<void>): Promise<void> {
  const namespace = `${name}-${randomUUID().slice(0, 4)}`;
  const release = new Release({ directory, env }, "flotilla", namespace);
  const labels = { "pod-security.kubernetes.io/enforce": "restricted" };
  const items = [{ apiVersion: "v1", kind: "Namespace", metadata: { name: namespace, labels } }];
  const volumes = Array.from({ length: volumeCount }, (_, at) => volumeOf(`${namespace}-${at}`));
  const list = {
    apiVersion: "v1",
    kind: "List",
    items: [...items, ...(await Promise.all(volumes))],
  };
  await release.apply(JSON.stringify(list));
  try {
    await run(release);
  } catch (error) {
    console.error(await release.report());
    throw error;
  } finally {
    await release.kubectl("delete", "namespace", namespace, "--wait=false", "--ignore-not-found");
  }
}

async function volumeOf(name: string): Promise<object> {
  const path = join(directory, `volume-${name}`);
  await mkdir(path);
  const here = { key: "kubernetes.io/hostname", operator: "In", values: ["machine"] };
  const spec = {
    capacity: { storage: "10Gi" },
    accessModes: ["ReadWriteOnce"],
    local: { path },
    nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions: [here] }] } },
  };
  return { apiVersion: "v1", kind: "PersistentVolume", metadata: { name }, spec };
}

test("the chart loses no acknowledged write", (t) =>
  inNamespace("chart", (release) => chartScenario(t, release, steps)));

test("the manifests lose no acknowledged write", (t) =>
  inNamespace("manifests", (release) => manifestsScenario(t, release, steps)));

test("the standby loses no acknowledged write", (t) =>
  inNamespace("standby", (release) => standbyScenario(t, release)));
