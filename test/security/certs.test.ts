import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { copyFile, readdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { writeCertificates } from "../../scripts/lib/certificate-folders.ts";
import { runFlotilla } from "../support/command.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const issue = (out: string) =>
  writeCertificates({ out, nodes: ["n1"], names: [], cluster: "test", days: 1 });
const read = (...path: string[]) => readFile(join(...path), "utf8");

async function issued(context: TestContext): Promise<string> {
  const out = join(await temporaryDirectory(context), "certs");
  await issue(out);
  return out;
}

test("an authority that lacks one of its files is not replaced", async (context) => {
  for (const [lost, kept] of [
    ["ca.key", "ca.crt"],
    ["ca.crt", "ca.key"],
  ]) {
    const out = await issued(context);
    const files = () => Promise.all([read(out, kept), read(out, "n1/tls.crt")]);
    const before = await files();
    await rm(join(out, lost));
    await assert.rejects(issue(out), new RegExp(`${lost} is missing`));
    assert.deepEqual(await files(), before);
  }
});

test("the key decides which certificate of ca.crt issues, and must fit one", async (context) => {
  const older = await issued(context);
  const newer = await issued(context);
  const own = await read(newer, "ca.crt");
  const both = (await read(older, "ca.crt")) + own;
  await writeFile(join(newer, "ca.crt"), both);
  await issue(newer);
  const certificate = new X509Certificate(await read(newer, "n1/tls.crt"));
  assert.ok(certificate.checkIssued(new X509Certificate(own)));
  assert.equal(await read(newer, "n1/ca.crt"), both);
  await copyFile(join(newer, "ca.key"), join(older, "ca.key"));
  await assert.rejects(issue(older), /belongs to no certificate/);
});

test("an authority may have the label of a trusted certificate", async (context) => {
  const out = await issued(context);
  const own = await read(out, "ca.crt");
  await writeFile(join(out, "ca.crt"), own.replaceAll("CERTIFICATE", "TRUSTED CERTIFICATE"));
  await issue(out);
  const certificate = new X509Certificate(await read(out, "n1/tls.crt"));
  assert.ok(certificate.checkIssued(new X509Certificate(own)));
});

test("only their owner can change certificates, whatever the umask is", async (context) => {
  const umask = process.umask(0);
  const out = await issued(context).finally(() => process.umask(umask));
  for (const path of [".", ...(await readdir(out, { recursive: true }))]) {
    assert.equal((await stat(join(out, path))).mode & 0o022, 0, path);
  }
});

test("`flotilla certs` warns of a name that no client can call", async (context) => {
  const out = await temporaryDirectory(context);
  const names = "db:8080,https://db,*.db.test,db_1,::1,10.0.0.1";
  const result = await runFlotilla(["certs", "--out", out, "--nodes", "n1", "--names", names]);
  assert.equal(result.code, 0);
  assert.deepEqual(result.stderr.match(/"\S+"/g), ['"db:8080"', '"https://db"']);
});
