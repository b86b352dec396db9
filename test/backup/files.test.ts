import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { promises as fs } from "node:fs";
import { mkdir, readdir, readFile, rm, stat, symlink, writeFile } from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { join } from "node:path";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { gzipSync } from "node:zlib";
import { deleteBackup, listBackups } from "../../storage/backup/files/catalog.ts";
import { dataFileMark } from "../../storage/backup/files/data-file.ts";
import { readKeyFile } from "../../storage/backup/files/encryption.ts";
import { BackupError } from "../../storage/backup/targets/backup-error.ts";
import { encodeManifest, type Manifest } from "../../storage/backup/files/manifest.ts";
import { mistakeIn, openTarget, parseTarget } from "../../storage/backup/targets/open-target.ts";
import { readBackup, verifyBackup } from "../../storage/backup/read.ts";
import { encodeFailure } from "../../storage/backup/records/records.ts";
import { writeBackup, type WriteOptions } from "../../storage/backup/write.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { raceWriters, recordsOf, sampleRecords, sampleStream, streamWith } from "./sample.ts";
import { encodeRecords } from "./streams.ts";

const key = { secret: Buffer.alloc(32, 1), source: "right.key" };

async function emptyTarget(context: TestContext) {
  return openTarget(join(await temporaryDirectory(context), "backup"));
}

async function stored(context: TestContext, options: WriteOptions = {}, keys = 3, bytes = 8) {
  const target = await emptyTarget(context);
  const manifest = await writeBackup(target, sampleStream(keys, bytes), options);
  const dataPath = join(target.name, manifest.files[0]?.name ?? "");
  return { target, manifest, dataPath, manifestPath: join(target.name, "manifest.json") };
}

/** Returns a backup with right checksums around one block with this content. */
async function withBlock(context: TestContext, plain: Uint8Array) {
  const { target, manifest, dataPath, manifestPath } = await stored(context);
  const packed = gzipSync(plain);
  const content = Buffer.concat([dataFileMark, Buffer.alloc(4), packed]);
  content.writeUInt32BE(packed.length, dataFileMark.length);
  const sha256 = createHash("sha256").update(content).digest("hex");
  const files = manifest.files.map(({ name }) => ({ name, bytes: content.length, sha256 }));
  await writeFile(dataPath, content);
  await writeFile(manifestPath, encodeManifest({ ...manifest, files }, null));
  return target;
}

for (const options of [{}, { key }]) {
  const kind = options.key === undefined ? "a plain backup" : "an encrypted backup";

  test(`${kind} returns its records, also those that span blocks and files`, async (context) => {
    const { target, manifest, dataPath } = await stored(
      context,
      { ...options, fileBytes: 2e6 },
      3,
      1.5e6,
    );
    assert.equal(manifest.files.length, 3);
    assert.deepEqual(await recordsOf(target, options.key), sampleRecords(3, 1.5e6));
    assert.deepEqual(await verifyBackup(target, options), manifest);
    assert.equal((await stat(dataPath)).mode & 0o077, 0);
    const value = createHash("shake128", { outputLength: 200_000 }).update("0").digest();
    const isReadable = (await readFile(dataPath)).includes(value.subarray(-32));
    assert.equal(isReadable, options.key === undefined);
  });

  test(`${kind} is refused after a change of any byte, and at any shorter length`, async (context) => {
    const { target, dataPath, manifestPath } = await stored(context, options, 1);
    const contents = [await readFile(dataPath), await readFile(manifestPath)];
    const read = (file: string) => Readable.from([contents[Number(file === "manifest.json")]]);
    for (const path of [dataPath, manifestPath]) {
      const good = await readFile(path);
      const changed = [...good].map((byte, at) => Buffer.from(good).fill(byte ^ 1, at, at + 1));
      const truncated = [...good.keys()].map((length) => good.subarray(0, length));
      for (const bad of [...changed, ...truncated, Buffer.concat([good, Buffer.from("\n")])]) {
        target.read = (file) => (path.endsWith(file) ? Readable.from([bad]) : read(file));
        await assert.rejects(verifyBackup(target, options), {
          code: "damaged",
          message: new RegExp(`^${path} is damaged: `),
        });
      }
    }
  });
}

test("a reader never gets the end of a damaged backup", async (context) => {
  const { target, dataPath } = await stored(context);
  // gzip does not check this byte of its header.
  await writeFile(dataPath, (await readFile(dataPath)).fill(7, 16, 17));
  await assert.rejects((await readBackup(target)).batches().next(), /checksum differs/);
  await rm(dataPath);
  await assert.rejects(verifyBackup(target), { code: "damaged", message: /-000001 is missing/ });
});

test("blocks with right checksums are still checked", async (context) => {
  const cases = [
    [Buffer.alloc(20_000_000), "damaged", /expands to more than 1048576 bytes/],
    [Buffer.of(0, 0, 0, 1, 200), "newer", /-000001 has records that this release does not know/],
    [await buffer(encodeRecords(sampleRecords(3).slice(0, -1))), "damaged", /stops before/],
    [await buffer(sampleStream(3, 8, "other")), "damaged", /not those that the manifest/],
  ] as const;
  for (const [plain, code, message] of cases) {
    await assert.rejects(verifyBackup(await withBlock(context, plain)), { code, message });
  }
});

test("a newer, a foreign and an invalid manifest are refused", async (context) => {
  const { target, manifest, manifestPath } = await stored(context);
  const changed = (change: Partial<Manifest>) => encodeManifest({ ...manifest, ...change }, null);
  const outside = manifest.files.map((file) => ({ ...file, name: "../elsewhere" }));
  const cases = [
    [changed({ version: 3 }), "newer", /has format version 3/],
    ['{"name": "web app"}', "foreign", /not the manifest of a Flotilla backup/],
    ["<html>", "foreign", /not the manifest of a Flotilla backup/],
    [changed({ files: outside }), "damaged", /property files is invalid/],
    [changed({ cluster_id: "\x1b[2J" }), "damaged", /property cluster_id is invalid/],
    [Buffer.alloc(5_000_000), "damaged", /has at most/],
  ] as const;
  for (const [content, code, message] of cases) {
    await writeFile(manifestPath, content);
    await assert.rejects(verifyBackup(target), { code, message });
  }
});

test("only the right key opens a backup, and it vouches for the manifest", async (context) => {
  const { target, manifest, manifestPath } = await stored(context, { key });
  const wrong = { secret: Buffer.alloc(32, 2), source: "wrong.key" };
  await assert.rejects(readBackup(target), { code: "key", message: /give its key file/ });
  await assert.rejects(readBackup(target, { key: wrong }), /wrong.key is the wrong key for/);
  await writeFile(manifestPath, encodeManifest({ ...manifest, revision: 1 }, null));
  await assert.rejects(readBackup(target, { key }), /changed by somebody without the key/);
  await writeFile(manifestPath, encodeManifest({ ...manifest, encryption: null }, null));
  await assert.rejects(readBackup(target, { key }), { code: "key", message: /not encrypted/ });
});

test("a key file may be written in several ways, but is no password", async (context) => {
  const path = join(await temporaryDirectory(context), "key");
  const secret = createHash("sha256").update("key").digest();
  const hex = secret.toString("hex");
  const wide = Buffer.from(`\ufeff${hex}\r\n`, "utf16le");
  const wrapped = `${hex.slice(0, 60)}\n${hex.slice(60)}\n`;
  const texts = [`\ufeff${hex.toUpperCase()}\r\n`, wrapped, `${secret.toString("base64")}\n`];
  for (const content of [secret, hex, wide, Buffer.from(wide).swap16(), ...texts]) {
    await writeFile(path, content);
    assert.deepEqual((await readKeyFile(path)).secret, secret);
  }
  const password = "correct horse battery staple 12\n";
  for (const content of ["", password, hex.slice(1), `${hex}\n${hex}`, Buffer.alloc(2000)]) {
    await writeFile(path, content);
    await assert.rejects(readKeyFile(path), { code: "key", message: /must hold 32 random bytes/ });
  }
  await assert.rejects(readKeyFile(`${path}.gone`), /key.gone cannot be read: no such file/);
});

test("a stream that fails, ends early or is aborted leaves nothing", async (context) => {
  const target = await emptyTarget(context);
  const start = [await buffer(encodeRecords(sampleRecords(40, 1e5).slice(0, -1)))];
  await assert.rejects(writeBackup(target, start), /stops before its last record/);
  await assert.rejects(writeBackup(target, [...start, encodeFailure("no leader")]), /no leader/);
  const stop = new AbortController();
  const stream = streamWith(40, 35, () => stop.abort(new Error("stopped")));
  const options = { signal: stop.signal, fileBytes: 1 };
  await assert.rejects(writeBackup(target, stream, options), /stopped/);
  assert.equal(await target.list(), null);
});

test("data files stay if the manifest may have been stored", async (context) => {
  const target = await emptyTarget(context);
  const publish = target.publish.bind(target);
  target.publish = async (file, content) => {
    await publish(file, content);
    throw new BackupError("unknown", "the answer is lost");
  };
  await assert.rejects(writeBackup(target, sampleStream(3)), { code: "unknown" });
  assert.equal((await verifyBackup(target)).counts.keys, 3);
});

test("a backup whose file is deleted meanwhile gets no manifest", async (context) => {
  const target = await emptyTarget(context);
  const stream = streamWith(40, 35, async () => {
    await rm(join(target.name, (await readdir(target.name)).join()));
  });
  await assert.rejects(writeBackup(target, stream), /was deleted while the backup was written/);
  assert.equal(await target.list(), null);
});

test("a backup is never replaced", async (context) => {
  const target = await emptyTarget(context);
  await raceWriters(target);
  const unread = streamWith(1, 0, () => assert.fail("the stream was read"));
  await assert.rejects(writeBackup(target, unread), { code: "exists" });
});

test("backups are listed and deleted, and other files stay", async (context) => {
  const parent = await emptyTarget(context);
  for (const name of ["whole", "cut-off", "shared"]) {
    await writeBackup(parent.below(name), sampleStream(1));
  }
  await rm(join(parent.name, "cut-off/manifest.json"));
  await writeFile(join(parent.name, "shared/notes.txt"), "mine");
  await mkdir(join(parent.name, "app"));
  await writeFile(join(parent.name, "app/manifest.json"), "{}");
  await assert.rejects(verifyBackup(parent), /is not a backup, but its folders are[^]*whole$/);
  await assert.rejects(verifyBackup(parent.below("cut-off")), /the backup is incomplete/);
  const listed = await listBackups(parent);
  assert.deepEqual(
    listed.map(({ name, manifest, problem }) => `${name} ${manifest?.backup_id ?? problem?.code}`),
    ["cut-off missing", "shared b1", "whole b1"],
  );
  await Promise.all(listed.map(({ target }) => deleteBackup(target)));
  await assert.rejects(deleteBackup(parent.below("app")), { code: "foreign" });
  const left = await readdir(parent.name, { recursive: true });
  assert.deepEqual(left.sort(), ["app", "app/manifest.json", "shared", "shared/notes.txt"]);
});

test("a misspelled address does not become a directory", () => {
  assert.deepEqual(parseTarget("s3://bucket//a b/c/"), { bucket: "bucket", prefix: "a b/c/" });
  assert.deepEqual(parseTarget("S3://bucket"), { bucket: "bucket", prefix: "" });
  for (const path of ["backups/2026-01-02T03:04", "C:/backups", "./s3:"]) {
    assert.equal(parseTarget(path), null);
  }
  for (const text of [
    "",
    "-",
    "s3:/b",
    "s3:b",
    "s3://",
    "gs://b",
    "s3://b/..",
    "s3://id:secret@b",
  ]) {
    assert.throws(() => parseTarget(text), { code: "target", message: /^(?!.*secret)/ });
  }
});

test("a text that is not meant as a folder is recognised", () => {
  const mistyped = [
    [/quotes/, '"s3://bucket/x"', "'s3://b'", '"/backups"', "“s3://b”", 's3://b/x"', '\\"/b\\"'],
    [/invisible/, "/backups\r", "s3://b/x\r", "\ufeffs3://b", "\u200b/backups"],
    [/space/, " /backups", "s3://b/x "],
    [/comment/, "/backups # daily", "s3://b/x  #old"],
    [/variable/, "$HOME/b", "/b/${NAME}", "/b/$(date)", "s3://b/$env", "%TEMP%/b", "{{ .b }}"],
    [/placeholder/, "<target>", "TARGET", "SOURCE", "s3://b/<your path>"],
    [/shell/, "~/backups"],
    [/setting/, "FLOTILLA_BACKUP_TARGET=s3://b", "=s3://b", "--backup-keep=3"],
    [/value/, "undefined", "null", "false", "OFF"],
    [/options/, "s3://b/x?region=eu", "s3://b/x/*"],
    [/after other text/, "/backups/s3://b", "/a,s3://b", "./s3://b", "s3://b/s3://b", "://b"],
    [/AWS_ENDPOINT_URL/, "s3//b", "s3;//b", "b.s3.eu-west-1.amazonaws.com/x"],
    [/another machine/, "minio:9000/b", "10.0.0.12:9000/b", "me@nas:/b", "arn:aws:s3:::b"],
    [/Windows/, "C:\\backups", "\\\\nas\\backups"],
  ] as const;
  for (const [cause, ...texts] of mistyped) {
    texts.forEach((text) => assert.match(mistakeIn(text) ?? "", cause, text));
  }
  const meant = ["b", "/var/b", "../b", "my backups/ü", "/mnt/c$/b", "ada's", "./nas:b", "b#2"];
  meant.push("2026-01-02T03:04:05+01:00", "b/day=1", "s3", "s3/b", "S3://b.c/a b/1%", "/b/x:y");
  assert.deepEqual(
    meant.filter((text) => mistakeIn(text) !== null),
    [],
  );
});

test("a link that reports an error never costs a published backup its files", async (context) => {
  const { link } = fs;
  const mocked = context.mock.method(fs, "link");
  syncBuiltinESMExports();
  context.after(() => {
    mocked.mock.restore();
    syncBuiltinESMExports();
  });
  const failing = (code: string, act: typeof link | null) => {
    mocked.mock.mockImplementation(async (from, to) => {
      await act?.(from, to);
      throw Object.assign(new Error(code), { code });
    });
    return emptyTarget(context);
  };
  // A copy stands for a server whose count of links is out of date.
  for (const act of [link, fs.copyFile]) {
    for (const code of ["EEXIST", "EIO", "ETIMEDOUT"]) {
      const target = await failing(code, act);
      await writeBackup(target, sampleStream(3));
      assert.equal((await verifyBackup(target)).counts.keys, 3, code);
    }
  }
  const open = await failing("EIO", null);
  await assert.rejects(writeBackup(open, sampleStream(3)), { code: "unknown" });
  assert.equal((await open.list())?.files.length, 1);
  const refused = await failing("EDQUOT", null);
  await assert.rejects(writeBackup(refused, sampleStream(3)), { code: "target" });
  assert.equal(await refused.list(), null);
});

test("a replaced file counts as stored only after its folder is synced", async (context) => {
  const folder = await temporaryDirectory(context);
  const target = await openTarget(folder);
  const { open } = fs;
  const mocked = context.mock.method(fs, "open", async (...words: Parameters<typeof open>) => {
    const handle = await open(...words);
    if (words[0] === folder) {
      assert.deepEqual(await readdir(folder), ["record"]);
      handle.sync = () => Promise.reject(new Error("the disk is gone"));
    }
    return handle;
  });
  syncBuiltinESMExports();
  context.after(() => {
    mocked.mock.restore();
    syncBuiltinESMExports();
  });
  await assert.rejects(target.replace("record", Buffer.of(1)), /the disk is gone/);
});

test("a directory that cannot be created is refused", async (context) => {
  const folder = await temporaryDirectory(context);
  await symlink(join(folder, "unmounted"), join(folder, "link"));
  const target = await openTarget(join(folder, "link/a/b"));
  await assert.rejects(writeBackup(target, sampleStream(1)), /link\/a\/b cannot be created/);
});

test("the deletion of a moved backup removes only its link", async (context) => {
  const folder = await temporaryDirectory(context);
  const moved = await openTarget(join(folder, "moved"));
  await writeBackup(moved, sampleStream(1));
  const link = join(folder, "20260303T040000Z-5bac58ad5c76-1");
  await symlink(moved.name, link);
  await deleteBackup(await openTarget(link));
  assert.deepEqual(await readdir(folder), ["moved"]);
  await verifyBackup(moved, {});
});

test("a link in place of a chain is a folder, and fails if it leads nowhere", async (context) => {
  const folder = await temporaryDirectory(context);
  const chain = "changes-5bac58ad5c76-1";
  await mkdir(join(folder, "backups"));
  await mkdir(join(folder, "disk/000000001"), { recursive: true });
  for (const name of [chain, "latest"]) {
    await symlink(join(folder, "disk"), join(folder, "backups", name));
  }
  const target = await openTarget(join(folder, "backups"));
  assert.deepEqual(await target.list(), { files: ["latest"], folders: [chain] });
  assert.deepEqual((await target.below(chain).list())?.folders, ["000000001"]);
  await rm(join(folder, "disk"), { recursive: true });
  await assert.rejects(target.below(chain).list(), { code: "target", message: /leads nowhere/ });
});
