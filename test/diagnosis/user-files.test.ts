import assert from "node:assert/strict";
import { randomBytes, X509Certificate } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { Readable } from "node:stream";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { readPassword, readPem, tokenOf } from "../../client/cli/connect/credentials.ts";
import { readItems } from "../../client/cli/formats/formats.ts";
import { hashOf } from "../../server/base/access/access-control.ts";
import { readBootstrapToken } from "../../server/base/config/bootstrap-token.ts";
import { CertificateFolder } from "../../server/base/runtime/certificate-folder.ts";
import type { Log } from "../../server/base/runtime/log.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { certificate } from "./certificates.ts";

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

test("import reads gzip in chunks of any size, also several members", async () => {
  const members = [lines.slice(0, 7), lines.slice(7)].map((each) => gzipSync(each.join("")));
  for (const bytes of [packed, Buffer.concat(members)]) {
    for (const size of [100, packed.length, 65_536]) {
      assert.deepEqual(await imported(bytes, size), keys);
    }
  }
  assert.deepEqual(await imported(gzipSync(Buffer.from("\ufeffA=1\r\n", "utf16le")), 1), ["A"]);
  assert.deepEqual(await imported(gzipSync("key,value\nc,d\n"), 9, "x.csv.gz"), ["c"]);
});

test("import refuses gzip that is truncated, damaged or followed by other data", async () => {
  for (const end of [2, 10, 5000, -8, -1]) {
    await assert.rejects(imported(packed.subarray(0, end)), /file: gzip reports "unexpected end/);
  }
  const changed = packed.map((byte, at) => (at === packed.length - 6 ? byte ^ 1 : byte));
  await assert.rejects(imported(Buffer.from(changed)), /file: gzip reports/);
  await assert.rejects(imported(Buffer.concat([packed, Buffer.from("A=1\n")])), /gzip reports/);
  const hidden = Buffer.concat([packed, Buffer.from("\0A=1\n")]);
  for (const size of [100, packed.length, 65_536]) {
    await assert.rejects(imported(hidden, size), /other data/);
  }
});

test("each reader refuses a file that is no text in UTF-8, and names it", async (context) => {
  const path = join(await temporaryDirectory(context), "odd");
  const line = `A=${"a".repeat(32)}`;
  for (const bytes of [
    Buffer.from(`${line}é`, "latin1"),
    Buffer.from(line, "utf16le"),
    Buffer.from(line, "utf16le").swap16(),
    Buffer.from(`\ufeff\0${line.replace(/./g, "$&\0")}`, "utf16le"),
    Buffer.from(`keys.env${"\0".repeat(504)}${line}\n`),
    gzipSync(packed),
  ]) {
    await writeFile(path, bytes);
    await assert.rejects(imported(bytes, 7, "odd"), /odd[:,] /);
    await assert.rejects(bootstrapToken(path), /odd: .*UTF-8/);
    assert.throws(() => readPem(path, "certificate"), /odd: .*UTF-8/);
    assert.throws(() => readPassword(path), /odd: .*UTF-8/);
    assert.throws(() => tokenOf(`@${path}`), /odd: .*UTF-8/);
  }
});

test("a node names a certificate file that is in the DER format", async (context) => {
  const path = await temporaryDirectory(context);
  const { cert, key } = await certificate("n1");
  const der = new X509Certificate(cert).raw;
  const files = { "tls.crt": cert, "tls.key": key, "ca.crt": cert };
  for (const bad of Object.keys(files)) {
    for (const [name, text] of Object.entries(files)) {
      await writeFile(join(path, name), name === bad ? der : text);
    }
    const opening = CertificateFolder.open({ path, check: () => {}, log });
    await assert.rejects(opening, new RegExp(`${bad}: .*as text`));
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
  assert.throws(() => readPem(path, "certificate"), /file is not a certificate/);
  await writeFile(path, key.replaceAll("PRIVATE", "ENCRYPTED PRIVATE").replace("\n", "\nAAAA"));
  assert.throws(() => readPem(path, "private key"), /has a password/);
});
