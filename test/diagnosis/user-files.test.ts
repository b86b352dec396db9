import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { Readable } from "node:stream";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { readPassword, readPem, tokenOf } from "../../client/cli/connect/credentials.ts";
import { readItems } from "../../client/cli/formats/formats.ts";
import { fileKindOf } from "../../cluster/diagnosis/file-kind.ts";
import { ClusterSecret } from "../../cluster/transport/cluster-secret.ts";
import { hashOf } from "../../server/base/access/access-control.ts";
import { readBootstrapToken } from "../../server/base/config/bootstrap-token.ts";
import { CertificateFolder } from "../../server/base/runtime/certificate-folder.ts";
import type { Log } from "../../server/base/runtime/log.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { certificate } from "./certificates.ts";
import { binaryFiles } from "./files.ts";

const log = {} as Log;
const keys = Array.from({ length: 1000 }, () => randomBytes(20).toString("hex"));
const lines = keys.map((key) => `{"key":"${key}","value":"é"}\n`);
const packed = gzipSync(lines.join(""));

async function imported(bytes: Buffer, size = 65_536, name = "file"): Promise<string[]> {
  const chunks = Array.from({ length: Math.ceil(bytes.length / size) }, (_, at) =>
    bytes.subarray(at * size, (at + 1) * size),
  );
  const reading = { name, mayBePartial: true, warn: () => {} };
  const items = await Array.fromAsync(readItems(Readable.from(chunks), undefined, reading));
  return items.map(({ key }) => String(key));
}

const bootstrapToken = (bootstrapTokenFile: string) =>
  readBootstrapToken({ bootstrapTokenFile, recoverAdministrator: false }, log);

test("import reads gzip in chunks of any size, also several members and padding", async () => {
  const members = [lines.slice(0, 7), lines.slice(7)].map((each) => gzipSync(each.join("")));
  const padded = Buffer.concat([packed, Buffer.alloc(40_000)]);
  for (const bytes of [packed, Buffer.concat(members), padded]) {
    for (const size of [100, packed.length, 65_536]) {
      assert.deepEqual(await imported(bytes, size), keys);
    }
  }
  assert.deepEqual(await imported(gzipSync(Buffer.from("A=1\r\n", "utf16le")), 1), ["A"]);
  assert.deepEqual(await imported(gzipSync("a=b\nkey,value\nc,d\n"), 9, "x.csv.gz"), ["c"]);
});

test("import refuses gzip that is truncated, damaged or followed by other data", async () => {
  for (const end of [2, 10, 5000, -8, -1]) {
    await assert.rejects(imported(packed.subarray(0, end)), /file is truncated/);
  }
  const changed = packed.map((byte, at) => (at === packed.length - 6 ? byte ^ 1 : byte));
  await assert.rejects(imported(Buffer.from(changed)), /file is damaged/);
  await assert.rejects(imported(Buffer.concat([packed, Buffer.from("A=1\n")])), /is damaged/);
  await assert.rejects(imported(Buffer.concat([packed, Buffer.from("\0A=1\n")])), /other data/);
});

test("each reader of text names a binary file", async (context) => {
  const path = join(await temporaryDirectory(context), "file");
  for (const [id, bytes] of binaryFiles) {
    await writeFile(path, bytes);
    const names = (error: Error) => error.message.includes(`file is ${fileKindOf(bytes)?.name}`);
    await assert.rejects(imported(bytes, 7), names, id);
    await assert.rejects(bootstrapToken(path), names, id);
    assert.throws(() => readPem(path, "certificate"), names, id);
    assert.throws(() => readPassword(path), names, id);
    assert.throws(() => tokenOf(`@${path}`), names, id);
  }
  await writeFile(path, gzipSync("x"));
  await assert.rejects(ClusterSecret.read(path), /is compressed with gzip, not a cluster secret/);
  await assert.rejects(
    imported(Buffer.from("\x89PNG\r\n\x1a\n\0\0\0\rIHDRabcdefghijklmnopqrstuvwxyz", "latin1")),
    /is binary/,
  );
});

test("a node names a certificate file in the DER format", async (context) => {
  const path = await temporaryDirectory(context);
  const { cert, key } = await certificate("n1");
  const [, der = ""] = binaryFiles.find(([id]) => id === "der-certificate") ?? [];
  const files = { "tls.crt": cert, "tls.key": key, "ca.crt": cert };
  for (const bad of Object.keys(files)) {
    for (const [name, text] of Object.entries(files)) {
      await writeFile(join(path, name), name === bad ? der : text);
    }
    const opening = CertificateFolder.open({ path, check: () => {}, log });
    await assert.rejects(opening, new RegExp(`${bad} is a certificate in the DER.*openssl x509`));
  }
});

test("a node reads the token that PowerShell has saved", async (context) => {
  const path = join(await temporaryDirectory(context), "token");
  await writeFile(path, `\ufeff${"a".repeat(32)}\r\n`, "utf16le");
  assert.equal(await bootstrapToken(path), hashOf("a".repeat(32)));
});

test("a PEM file with the wrong content is named", async (context) => {
  const path = join(await temporaryDirectory(context), "file");
  const { key } = await certificate("client");
  await writeFile(path, key);
  assert.throws(() => readPem(path, "certificate"), /not a certificate .*, but a PRIVATE KEY/);
  await writeFile(path, key.replaceAll("PRIVATE", "ENCRYPTED PRIVATE").replace("\n", "\nAAAA"));
  assert.throws(() => readPem(path, "private key"), /has a password/);
});
