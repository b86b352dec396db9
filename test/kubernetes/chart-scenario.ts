import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { startBucket } from "../backup/drill.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { tags } from "./images.ts";
import { address } from "./machine.ts";
import type { Release } from "./release.ts";
import { Scene } from "./scene.ts";
import { lostOf } from "./writer.ts";

const firstStep = "the chart and the image of 0.8.0 are upgraded, and rolled back";
const audience = "flotilla-test";
const target = "s3://backups/scheduled";

/** The life of a release of the chart. Each step leaves three pods of the current image. */
export async function chartScenario(
  t: TestContext,
  release: Release,
  steps: RegExp,
): Promise<void> {
  const folder = await temporaryDirectory(t);
  const variables = await startBucket(t, folder, address);
  await release.createSecret("flotilla-backups", { ...variables, AWS_REGION: "us-east-1" });
  release.values.set("settings.FLOTILLA_SHARDS", 2);
  if (steps.test(firstStep)) {
    await release.upgrade({ "image.tag": tags.previous }, await release.previousChart(folder));
  } else {
    await release.upgrade({ "image.tag": tags.current });
  }
  await release.untilHealthy(3);
  const scene = new Scene(t, release, await release.client("flotilla-ca"), steps);
  await upgrades(scene);
  await scene.step("a client in another namespace reaches each node", () => visit(scene));
  await scene.step("a pod logs in with its projected token", () => logIn(scene));
  await repairs(scene);
  await scene.step("a reader joins and leaves", () => addReader(scene));
  await scene.step("a backup in S3 is restored into a second release", () => restore(scene));
  await scene.lastStep("helm uninstall stops all pods", async () => {
    await release.helm("uninstall", release.name, "--wait");
    await scene.untilGone();
  });
}

async function upgrades(scene: Scene): Promise<void> {
  const { release } = scene;
  /** Tries a wrong image, which must break only the first pod that gets it. */
  const fail = async (): Promise<void> => {
    const before = await release.pods();
    const flags = await release.flagsFor({ "image.tag": tags.missing });
    await assert.rejects(release.helm(...flags, "--wait", "--timeout=10s"), /UPGRADE FAILED/);
    await scene.untilBroken(1);
    assert.deepEqual((await release.pods()).slice(0, 2), before.slice(0, 2));
    release.values.set("image.tag", tags.current);
  };
  await scene.step(firstStep, async () => {
    const values = `--set=image.tag=${tags.current},settings.FLOTILLA_FEATURE_LEVEL=8`;
    await release.install("--reuse-values", values, "--wait");
    await scene.assertImage(tags.current);
    await release.helm("rollback", release.name, "1", "--wait", "--timeout=10m");
    await scene.assertImage(tags.previous);
    assert.doesNotMatch(await release.kubectl("events"), /Failed\w+Hook/);
  });
  await scene.step(
    "a failed upgrade is repeated, and turns on backups to S3 and etcd",
    async () => {
      release.values.set("backups.target", target);
      release.values.set("login.kubernetes", true).set("login.audience", audience);
      release.values.set("etcd.ports", [{ namespace: "default", port: 2379 }]);
      await fail();
      await release.upgrade({});
      await scene.assertImage(tags.current);
      await release.untilHealthy(3);
      const etcd = await release.client("flotilla-ca", "flotilla", 2379);
      assert.equal((await etcd("GET", "/readyz")).status, 200);
      await eventually("a scheduled backup", limits.jobMs, async () =>
        /\bcomplete/.exec(await release.flotilla("backups", target)),
      );
    },
  );
  await scene.step("helm rollback takes a failed upgrade back", async () => {
    await fail();
    await release.helm("rollback", release.name, "--wait");
    await scene.assertImage(tags.current);
  });
}

async function repairs(scene: Scene): Promise<void> {
  const { release } = scene;
  const breakPod = (name: string): Promise<string> =>
    release.kubectl("set", "image", `pod/${name}`, `flotilla=flotilla:${tags.missing}`);
  const breakFirst = async (): Promise<void> => {
    await breakPod("flotilla-0");
    await scene.untilBroken(1);
  };
  await scene.step("a pod is down", breakFirst, { isOutage: true });
  await scene.step("a roll while a pod is down waits, and replaces that pod first", async () => {
    await release.upgrade({ "settings.FLOTILLA_LOG_FORMAT": "json" });
    await scene.assertImage(tags.current);
    const events = await release.kubectl("events", "--for=pod/flotilla-2");
    assert.match(events, /Replacing flotilla-0/);
    assert.match(events, /Waiting for flotilla-0: shard/);
  });
  const repair = async (): Promise<void> => {
    await Promise.all([0, 1, 2].map((at) => breakPod(`flotilla-${at}`)));
    await scene.untilBroken(3);
    await release.upgrade({ "podAnnotations.repaired": "yes" });
    await scene.assertImage(tags.current);
    await release.untilHealthy(3);
  };
  await scene.step("an upgrade repairs pods that are all broken", repair, { isOutage: true });
}

/** Runs the command in another namespace, against the address that each node advertises. */
async function visit(scene: Scene): Promise<void> {
  const { release } = scene;
  const kubectl = (...args: string[]): Promise<string> =>
    release.run("kubectl", "--namespace=default", ...args);
  const pod = `client-of-${release.namespace}`;
  await kubectl(
    ...["run", pod, `--image=flotilla:${tags.current}`, "--image-pull-policy=Never"],
    `--env=FLOTILLA_TOKEN=${await release.secret("flotilla", "token")}`,
    `--env=AUTHORITY=${btoa(await release.secret("flotilla-ca", "ca\\.crt"))}`,
    ...["--env=FLOTILLA_CA=/tmp/ca.crt", "--command", "--", "sleep", "infinity"],
  );
  await kubectl("wait", `pod/${pod}`, "--for=condition=Ready", `--timeout=${limits.jobMs}ms`);
  const script = 'echo "$AUTHORITY" | base64 -d >/tmp/ca.crt; FLOTILLA_ENDPOINTS=$0 flotilla "$@"';
  for (const { http_address: own } of (await scene.cluster()).nodes) {
    await kubectl("exec", pod, "--", "sh", "-c", script, `https://${own}`, "put", "visit", own);
    assert.equal((await scene.api("GET", "/v1/kv/visit")).body, own);
  }
  await kubectl("delete", "pod", pod, "--now");
}

async function logIn({ release }: Scene): Promise<void> {
  if (!release.values.has("login.kubernetes")) {
    await release.upgrade({ "login.kubernetes": true, "login.audience": audience });
  }
  const kubectl = (...args: string[]): Promise<string> =>
    release.run("kubectl", "--namespace=default", ...args);
  const name = `login-of-${release.namespace}`;
  const token = { serviceAccountToken: { path: "token", audience, expirationSeconds: 600 } };
  const spec = {
    containers: [{ name, volumeMounts: [{ name: "login", mountPath: "/run/login" }] }],
    volumes: [{ name: "login", projected: { sources: [token] } }],
  };
  await kubectl(
    ...["run", name, `--image=flotilla:${tags.current}`, "--image-pull-policy=Never"],
    ...["--override-type=strategic", `--overrides=${JSON.stringify({ spec })}`],
    `--env=FLOTILLA_ENDPOINTS=https://flotilla.${release.namespace}.svc:8080`,
    `--env=AUTHORITY=${btoa(await release.secret("flotilla-ca", "ca\\.crt"))}`,
    ...["--env=FLOTILLA_TOKEN=@/run/login/token", "--env=FLOTILLA_CA=/tmp/ca.crt"],
    ...["--command", "--", "sleep", "infinity"],
  );
  await kubectl("wait", `pod/${name}`, "--for=condition=Ready", `--timeout=${limits.jobMs}ms`);
  const script = 'echo "$AUTHORITY" | base64 -d >/tmp/ca.crt; flotilla whoami';
  const whoami = (): Promise<string> => kubectl("exec", name, "--", "sh", "-c", script);
  await assert.rejects(whoami(), /Give a valid token/);
  await release.flotilla("user", "put", "visitor");
  const subject = "sub=system:serviceaccount:default:default";
  await release.flotilla("login", "add", "visitor", "kubernetes", subject);
  assert.match(await whoami(), /visitor/);
  await kubectl("delete", "pod", name, "--now");
}

async function addReader(scene: Scene): Promise<void> {
  const { release } = scene;
  const before = await release.pods();
  await release.upgrade({ "readers.count": 1 });
  await release.untilRolled("flotilla-reader");
  await scene.untilSize(3, 1);
  const reader = await release.client("flotilla-ca", "flotilla-reader");
  assert.deepEqual(await lostOf(reader, scene.writer.acknowledged), []);
  await release.upgrade({ "readers.count": 0 });
  await scene.untilSize(3);
  assert.deepEqual(await release.pods(), before);
}

async function restore({ release, writer }: Scene): Promise<void> {
  const copy = release.beside("flotilla-copy");
  const before = [...writer.acknowledged];
  await release.flotilla("backup", "s3://backups/whole");
  const values = { "image.tag": tags.current, "backups.environmentSecret": "flotilla-backups" };
  await copy.upgrade({ ...values, "settings.FLOTILLA_SHARDS": 2 });
  await copy.untilHealthy(3);
  const api = await copy.client(`${copy.name}-ca`);
  assert.deepEqual(await lostOf(api, before), before, "the second release must begin empty");
  await copy.flotilla("restore", "s3://backups/whole");
  assert.deepEqual(await lostOf(api, before), []);
  await copy.helm("uninstall", copy.name);
}
