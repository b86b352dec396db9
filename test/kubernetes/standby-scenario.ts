import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import type { TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { successOf } from "../../deploy/helm/flotilla/guard/api.ts";
import { startBucket } from "../backup/drill.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { tags } from "./images.ts";
import { address } from "./machine.ts";
import type { Release } from "./release.ts";
import { Scene } from "./scene.ts";
import { lostOf } from "./writer.ts";

const target = "s3://backups/source";
const follower = "deployment/flotilla-standby-follower";
const selector = "--selector=app.kubernetes.io/name=flotilla-standby-follower";

/** The life of a standby of `source`. Each step builds on the last one, so all of them run. */
export async function standbyScenario(t: TestContext, source: Release): Promise<void> {
  const standby = source.beside("flotilla-standby");
  await install(t, source, standby);
  const scene = new Scene(t, source, await source.client("flotilla-ca"), /^/);
  await scene.step("a follower with a wrong key says so, and is not ready", async () => {
    await untilLogged(standby, /\bkey\b.*\n[^]*The follower has ended/);
    assert.equal(await followerState(standby), "false 0");
  });
  await scene.step("with the right key, the cluster becomes a standby", async () => {
    await standby.helm(...(await standby.flagsFor({ "standby.keySecret": "key" })), "--wait");
    assert.match(await standby.flotilla("status"), /is a standby/);
    await untilPoint(standby, Date.now());
  });
  await scene.step("an upgrade replaces the nodes of the standby, which goes on", async () => {
    const before = (await standby.pods()).map(({ uid }) => uid);
    await standby.upgrade({ "settings.FLOTILLA_LOG_FORMAT": "json" });
    assert.ok((await standby.pods()).every(({ uid }) => !before.includes(uid)));
    await untilPoint(standby, Date.now());
    assert.equal(await followerState(standby), "true 0");
  });
  await scene.lastStep("a promotion in the follower's pod opens all writes", async (step) => {
    await scene.writer.stop();
    await untilPoint(standby, Date.now());
    await source.helm("uninstall", source.name);
    // The pods of the source may still be stopping.
    const promote = ["flotilla", "promote", "--keep-tokens", "--close-source"];
    await standby.kubectl("exec", follower, "--", ...promote);
    standby.token = source.token;
    const api = await standby.client(`${standby.name}-ca`);
    step.diagnostic(`${scene.writer.acknowledged.length} writes acknowledged`);
    assert.deepEqual(await lostOf(api, scene.writer.acknowledged), []);
    await untilLogged(standby, /first token is no longer valid/);
    await standby.helm(...(await standby.flagsFor({})), "--wait");
    assert.equal(await followerState(standby), "true 0");
  });
  const promoted = await standby.client(`${standby.name}-ca`);
  await afterPromotion(new Scene(t, standby, promoted, /^/, scene.writer.acknowledged.length));
}

/** Starts a source with an administrator and encrypted backups, and a standby with a wrong key. */
async function install(t: TestContext, source: Release, standby: Release): Promise<void> {
  const variables = await startBucket(t, await temporaryDirectory(t), address);
  await source.createSecret("bucket", { ...variables, AWS_REGION: "us-east-1" });
  for (const name of ["key", "wrong-key"]) {
    await source.createSecret(name, { "backup-key": randomBytes(32).toString("hex") });
  }
  const common = { "image.tag": tags.current, "settings.FLOTILLA_SHARDS": 2 };
  const backups = { "backups.target": target, "backups.environmentSecret": "bucket" };
  const follows = { "standby.target": target, "standby.environmentSecret": "bucket" };
  await source.upgrade({
    ...{ ...common, ...backups },
    ...{ "backups.continuous": true, "backups.keySecret": "key" },
  });
  await source.flotilla("user", "put", "ann", "admin");
  source.token = (await source.flotilla("token", "create", "ann")).trim();
  await standby.upgrade({ ...common, ...follows, "standby.keySecret": "wrong-key" });
}

async function afterPromotion(scene: Scene): Promise<void> {
  const { release } = scene;
  await scene.step("a new follower with a valid token leaves the cluster alone", async () => {
    await release.createSecret("follower", { token: release.token ?? "" });
    await release.helm(
      ...(await release.flagsFor({ "standby.tokenSecret": "follower" })),
      "--wait",
    );
    await untilLogged(release, /^The cluster has been promoted[^\n]*\n?$/);
    assert.equal(await followerState(release), "true 0");
  });
  await scene.step("without standby.target, the follower goes and the nodes stay", async () => {
    const before = await release.pods();
    await release.upgrade({ "standby.target": "" });
    await release.kubectl("wait", "pods", selector, "--for=delete", `--timeout=${limits.jobMs}ms`);
    assert.deepEqual(await release.pods(), before);
  });
}

/** Returns whether the follower's pod is ready, and the number of its restarts. */
function followerState(standby: Release): Promise<string> {
  const status = ".items[*].status.containerStatuses[0]";
  const output = `--output=jsonpath={${status}.ready} {${status}.restartCount}`;
  return standby.kubectl("get", "pods", selector, output);
}

async function untilLogged(standby: Release, pattern: RegExp): Promise<void> {
  await eventually(`${pattern} in the follower's log`, limits.jobMs, async () => {
    await delay(1000);
    const log = await standby.kubectl("logs", follower);
    return pattern.test(log) || Promise.reject(new Error(log));
  });
}

/** Waits until the standby has a state of its source from after a time. */
async function untilPoint(standby: Release, atMs: number): Promise<void> {
  const api = await standby.client(`${standby.name}-ca`);
  await eventually("a newer state of the standby", limits.jobMs, async () => {
    await delay(1000);
    const cluster = successOf<{ standby: { point_at: string } }>(await api("GET", "/v1/cluster"));
    return Date.parse(cluster.standby.point_at) > atMs || null;
  });
}
