import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import {
  CreateBucketCommand,
  ListMultipartUploadsCommand,
  PutObjectCommand,
} from "@aws-sdk/client-s3";
import { Flotilla } from "../../client/index.ts";
import { deleteBackup, listBackups } from "../../storage/backup/files/catalog.ts";
import { readKeyFile } from "../../storage/backup/files/encryption.ts";
import { chainIn, listSegmentPage, segmentTarget } from "../../storage/backup/archive/chains.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { verifyBackup } from "../../storage/backup/read.ts";
import { createS3Client } from "../../storage/backup/targets/s3-client.ts";
import { S3Target } from "../../storage/backup/targets/s3-target.ts";
import { writeBackup } from "../../storage/backup/write.ts";
import { startCluster } from "../support/cluster.ts";
import { launcher } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { raceWriters, recordsOf, sampleRecords, sampleStream, streamWith } from "./sample.ts";
import { credentials, startGateway, startSeaweed, withoutSeaweed } from "./seaweed.ts";

/** Replaces all settings of the AWS library, so that it knows nothing but the test's server. */
function configure(folder: string, settings: Readonly<Record<string, string>>): void {
  for (const name of Object.keys(process.env).filter((each) => each.startsWith("AWS_"))) {
    Reflect.deleteProperty(process.env, name);
  }
  Object.assign(process.env, {
    AWS_EC2_METADATA_DISABLED: "true",
    AWS_CONFIG_FILE: join(folder, "config"),
    AWS_SHARED_CREDENTIALS_FILE: join(folder, "credentials"),
    AWS_MAX_ATTEMPTS: "3",
    ...settings,
  });
}

test("Backups in S3", { skip: withoutSeaweed }, async (context) => {
  const gateway = await startGateway(context, await startSeaweed(context));
  const folder = await temporaryDirectory(context);
  const variables = {
    AWS_ENDPOINT_URL: gateway.url,
    AWS_ACCESS_KEY_ID: credentials.accessKey,
    AWS_SECRET_ACCESS_KEY: credentials.secretKey,
  };
  const Bucket = "backups";
  configure(folder, variables);
  const client = await createS3Client();
  const put = (Key: string) => client.send(new PutObjectCommand({ Bucket, Key, Body: "x" }));
  await eventually("a bucket", limits.jobMs, () =>
    client.send(new CreateBucketCommand({ Bucket })),
  );
  // A client has a quota of retries, which this wait must not take from the tests.
  const early = await createS3Client();
  const probe = { Bucket, Key: "probe", Body: "x" };
  await eventually("a volume", limits.jobMs, () => early.send(new PutObjectCommand(probe)));
  await writeBackup(await openTarget(`s3://${Bucket}/flotilla/first`), sampleStream(1));
  const root = await openTarget(`s3://${Bucket}/flotilla`);
  const count = (pattern: RegExp) => gateway.requests.filter((line) => pattern.test(line)).length;
  context.beforeEach(() => {
    configure(folder, variables);
    gateway.decide = () => "pass";
    gateway.requests.length = 0;
  });

  await context.test("a large backup is uploaded in parts, through a short outage", async () => {
    const target = root.below("große Sicherung + 1%");
    const key = { secret: Buffer.alloc(32, 1), source: "key" };
    gateway.decide = (line) =>
      /partNumber=2/.test(line) && count(/partNumber=2/) < 3 ? "refuse" : "pass";
    await writeBackup(target, sampleStream(180, 100_000), { key });
    assert.deepEqual(
      [count(/partNumber=1/), count(/partNumber=2/), count(/partNumber=3/)],
      [1, 3, 1],
    );
    gateway.decide = (line) =>
      /^GET .*data-/.test(line) && count(/^GET .*data-/) < 7 ? "cut" : "pass";
    assert.deepEqual(await recordsOf(target, key), sampleRecords(180, 100_000));
    assert.equal(count(/^GET .*data-/), 7);
    await deleteBackup(target);
    assert.deepEqual((await target.list())?.files ?? [], []);
  });

  await context.test("segments are listed from any number on, beside a replaced file", async () => {
    const chain = chainIn(root.below("pages"), "changes-a-1") ?? assert.fail();
    await Promise.all(
      [9, 10, 11].map((number) => segmentTarget(chain, number).write("x", sampleStream(1))),
    );
    await chain.target.replace("sign", Buffer.from("old"));
    await chain.target.replace("sign", Buffer.from("newer"));
    assert.equal(await chain.target.sizeOf("sign"), 5);
    assert.deepEqual(await listSegmentPage(chain, 9), { numbers: [10, 11], isCut: false });
    assert.deepEqual((await chain.target.list(undefined, "0000000100"))?.folders, ["000000011"]);
  });

  await context.test("a long outage leaves no backup, and a second try works", async () => {
    const target = root.below("outage");
    gateway.decide = () => (count(/partNumber=2/) > 0 ? "refuse" : "pass");
    await assert.rejects(writeBackup(target, sampleStream(100, 100_000)), {
      code: "target",
      message: /outage\/data-\S+ cannot be written: the S3 server cannot be reached/,
    });
    gateway.decide = () => "pass";
    await assert.rejects(verifyBackup(target), { code: "missing" });
    await writeBackup(target, sampleStream(3));
    assert.equal((await verifyBackup(target)).counts.keys, 3);
  });

  await context.test("an outage may outlast the attempts for an unknown server", async () => {
    configure(folder, { ...variables, AWS_MAX_ATTEMPTS: "" });
    const notes: string[] = [];
    const target = await openTarget(`${root.name}/restart`, (text) => notes.push(text));
    await writeBackup(target, sampleStream(3));
    gateway.requests.length = 0;
    const attempts = () => Math.min(count(/^PUT .*other/), count(/^GET .*manifest/));
    gateway.decide = () => (attempts() <= 8 ? "refuse" : "pass");
    const [{ counts }] = await Promise.all([
      verifyBackup(target),
      target.write("other", sampleStream(1)),
    ]);
    assert.equal(counts.keys, 3);
    assert.match(notes.join("\n"), /^the S3 server cannot be reached .*trying again[^\n]*$/);
  });

  await context.test("a lost answer to the end of an upload does no harm", async () => {
    const end = /^POST .*uploadId/;
    gateway.decide = (line) => (end.test(line) ? "lose" : "pass");
    await writeBackup(root.below("ended"), sampleStream(90, 100_000));
    assert.equal((await verifyBackup(root.below("ended"))).counts.keys, 90);
    gateway.decide = (line) => (end.test(line) ? "refuse" : "pass");
    await assert.rejects(writeBackup(root.below("open"), sampleStream(90, 100_000)), /reached/);
  });

  await context.test("an encrypted backup in S3 is restored, only with its key", async (inner) => {
    const [keyFile, wrongFile] = [join(folder, "key"), join(folder, "wrong")];
    await writeFile(keyFile, "1f".repeat(32));
    await writeFile(wrongFile, "2e".repeat(32));
    const target = root.below("restored");
    await writeBackup(target, sampleStream(5), { key: await readKeyFile(keyFile) });
    const { urls } = await startCluster(inner, { nodes: 1, shards: 2 });
    await using cluster = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
    const command = [launcher, `--endpoints=${urls.join()}`, "restore", target.name];
    const restore = (...flags: string[]) => runWell(process.execPath, [...command, ...flags]);
    await assert.rejects(restore(), /encrypted backup: give its key file/);
    await assert.rejects(restore("--key-file", wrongFile), /wrong is the wrong key/);
    await restore("--key-file", keyFile);
    await cluster.delete("key/3");
    await restore("--key-file", keyFile, "--prefix", "key/3");
    for (const { key, value } of sampleRecords(5).filter((each) => each.type === "key")) {
      assert.deepEqual(Buffer.from((await cluster.get(key))?.value ?? []), value);
    }
  });

  await context.test("an interrupted upload is cancelled", async () => {
    const stop = new AbortController();
    const stream = streamWith(130, 120, () => stop.abort(new Error("stopped")));
    await assert.rejects(
      writeBackup(root.below("stop"), stream, { signal: stop.signal }),
      /stopped/,
    );
    const { Uploads = [] } = await client.send(new ListMultipartUploadsCommand({ Bucket }));
    assert.equal(count(/^POST .*stop.*uploads/), 1);
    assert.deepEqual(
      Uploads.filter(({ Key }) => Key?.includes("/stop/")),
      [],
    );
  });

  await context.test("a lost answer to the manifest does no harm", async () => {
    gateway.decide = (line) =>
      /^PUT .*manifest/.test(line) && count(/^PUT .*manifest/) === 1 ? "lose" : "pass";
    await writeBackup(root.below("lost"), sampleStream(3));
    assert.equal(count(/^PUT .*manifest/), 2);
    gateway.decide = () => (count(/^PUT .*unknown.manifest/) > 0 ? "lose" : "pass");
    await assert.rejects(writeBackup(root.below("unknown"), sampleStream(3)), { code: "unknown" });
    gateway.decide = () => "pass";
    assert.equal((await verifyBackup(root.below("lost"))).counts.keys, 3);
    assert.equal((await verifyBackup(root.below("unknown"))).counts.keys, 3);
  });

  await context.test("of several writers, one succeeds", () => raceWriters(root.below("race")));

  await context.test("a backup is found on the second page of a listing", async () => {
    const MaxKeys = 10;
    await Promise.all(Array.from({ length: MaxKeys }, (_, at) => put(`many/a${at}`)));
    // The usual page has 1,000 objects, which take long to store.
    const paging = await createS3Client();
    paging.middlewareStack.add(
      (next) => (call) => next({ ...call, input: Object.assign({ MaxKeys }, call.input) }),
      { step: "initialize" },
    );
    const parent = new S3Target(paging, Bucket, "many/");
    await writeBackup(parent.below("z"), sampleStream(1));
    assert.deepEqual(
      (await listBackups(parent)).map(({ name }) => name),
      ["z"],
    );
    assert.equal(count(/continuation-token/), 1);
    assert.equal((await parent.list())?.files.length, MaxKeys);
  });

  await context.test("a wrong bucket, address or credential is named", async () => {
    const verify = async (text: string) => verifyBackup(await openTarget(text));
    await assert.rejects(verify("s3://other/a"), { code: "target", message: /NoSuchBucket/ });
    configure(folder, { ...variables, AWS_SECRET_ACCESS_KEY: "wrong" });
    await assert.rejects(
      verify(`${root.name}/first`),
      /first\/manifest.json .*SignatureDoesNotMatch/,
    );
    const { port } = new URL(gateway.url);
    for (const address of [`127.0.0.1:${port}`, `localhost:${port}`]) {
      configure(folder, { ...variables, AWS_ENDPOINT_URL: address });
      await assert.rejects(verify(`${root.name}/first`), /AWS_ENDPOINT_URL.*https:/);
    }
    configure(folder, { AWS_ENDPOINT_URL: gateway.url });
    await assert.rejects(verify(`${root.name}/first`), /Set AWS_ACCESS_KEY_ID/);
  });

  await context.test(
    "a node's schedule outlasts an outage, and rotates its backups",
    async (inner) => {
      const target = root.below("scheduled");
      gateway.decide = () => "refuse";
      const flags = [`--backup-target=${target.name}`, "--backup-interval=1s", "--backup-keep=1"];
      flags.push("--await-restore=false");
      const env = { ...variables, AWS_EC2_METADATA_DISABLED: "true" };
      const { urls } = await startCluster(inner, { nodes: 1, shards: 1, flags, env });
      await using cluster = new Flotilla({ endpoints: urls });
      const failure = await eventually(
        "a failure",
        limits.settleMs,
        async () => (await cluster.backupStatus()).lastFailure,
      );
      assert.match(failure.reason, /S3 server cannot be reached/);
      gateway.decide = () => "pass";
      const first = await eventually(
        "a backup",
        limits.settleMs,
        async () => (await cluster.backupStatus()).lastBackup,
      );
      await eventually("retention", limits.settleMs, async () => {
        const names = (await listBackups(target)).map((backup) => backup.target.name);
        return names.length > 0 && !names.includes(first.target) ? true : null;
      });
      assert.ok(first.target.startsWith(`${target.name}/`), first.target);
    },
  );

  await context.test("credentials and region can come from a profile", async () => {
    const own = await temporaryDirectory(context);
    const secrets = `aws_access_key_id=${credentials.accessKey}\naws_secret_access_key=${credentials.secretKey}`;
    await writeFile(join(own, "credentials"), `[backup]\n${secrets}\n`);
    await writeFile(join(own, "config"), "[profile backup]\nregion=eu-west-2\n");
    // With a host name, the library would put the bucket before it.
    const endpoint = gateway.url.replace("127.0.0.1", "localhost");
    configure(own, { AWS_PROFILE: "backup", AWS_ENDPOINT_URL_S3: endpoint });
    gateway.decide = (_line, { headers }) =>
      headers.authorization?.includes("/eu-west-2/") ? "pass" : "refuse";
    assert.equal((await verifyBackup(await openTarget(`${root.name}/first`))).counts.keys, 1);
  });
});
