import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import { createServer as createTlsServer, type ServerOptions } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { setDefaultCACertificates } from "node:tls";
import { TargetArchive } from "../../server/control/backup/continuous/target-archive.ts";
import { deleteBackup } from "../../storage/backup/files/catalog.ts";
import { chainIn, readSignOfLife } from "../../storage/backup/archive/chains.ts";
import { isArchived, isRefusedFile } from "../../storage/backup/targets/backup-error.ts";
import { takeInventory } from "../../storage/backup/archive/inventory.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { readBackup, verifyBackup } from "../../storage/backup/read.ts";
import { blockOf } from "../../storage/backup/records/records.ts";
import { writeBackup } from "../../storage/backup/write.ts";
import { certificate } from "../diagnosis/certificates.ts";
import { Site } from "../sim/archive/site.ts";
import { keepAll } from "../sim/node/memory-archive.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { sampleStream, storeSample } from "./sample.ts";

/** Returns a target on a server. The library knows no other server and no other credentials. */
async function targetOn(context: TestContext, server: Server, scheme = "http") {
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close().closeAllConnections());
  const empty = join(await temporaryDirectory(context), "empty");
  await writeFile(empty, "");
  for (const name of Object.keys(process.env).filter((each) => each.startsWith("AWS_"))) {
    Reflect.deleteProperty(process.env, name);
  }
  Object.assign(process.env, {
    AWS_ENDPOINT_URL: `${scheme}://127.0.0.1:${(server.address() as AddressInfo).port}`,
    AWS_ACCESS_KEY_ID: "id",
    AWS_SECRET_ACCESS_KEY: "secret",
    AWS_EC2_METADATA_DISABLED: "true",
    AWS_CONFIG_FILE: empty,
    AWS_SHARED_CREDENTIALS_FILE: empty,
  });
  return openTarget("s3://bucket/all");
}

/** A bucket that refuses `If-None-Match` with this error, and the deletion of a missing key. */
function strictBucket(status: number, code: string, objects = new Map<string, Buffer>()): Server {
  const answer = async (request: IncomingMessage, response: ServerResponse) => {
    const { pathname, searchParams } = new URL(request.url ?? "", "http://localhost");
    const key = decodeURIComponent(pathname.slice("/bucket/".length));
    const body = await buffer(request);
    const refuse = (status: number, code: string) =>
      response.writeHead(status).end(`<Error><Code>${code}</Code><Message>no</Message></Error>`);
    const [prefix, stored] = [searchParams.get("prefix"), objects.get(key)];
    if (prefix !== null) {
      const names = [...objects.keys()].filter((each) => each.startsWith(prefix));
      const items = names.map((name) => {
        const end = name.indexOf("/", prefix.length);
        return end === -1
          ? `<Contents><Key>${name}</Key></Contents>`
          : `<CommonPrefixes><Prefix>${name.slice(0, end + 1)}</Prefix></CommonPrefixes>`;
      });
      response.end(`<ListBucketResult>${items.join("")}</ListBucketResult>`);
    } else if (request.headers["if-none-match"] !== undefined) {
      refuse(status, code);
    } else if (request.method === "PUT") {
      objects.set(key, body);
      response.end();
    } else if (stored === undefined) {
      refuse(404, "NoSuchKey");
    } else if (request.method === "DELETE") {
      objects.delete(key);
      response.writeHead(204).end();
    } else {
      response.writeHead(200, { "content-length": stored.length }).end(stored);
    }
  };
  return createServer((request, response) => void answer(request, response));
}

for (const [status, code] of [
  [501, "NotImplemented"],
  [400, "InvalidArgument"],
] as const) {
  test(`a server that answers If-None-Match with ${status} keeps backups`, async (context) => {
    const target = (await targetOn(context, strictBucket(status, code))).below("a");
    await writeBackup(target, sampleStream(3));
    await assert.rejects(target.publish("manifest.json", Buffer.of(1)), { code: "exists" });
    assert.equal((await verifyBackup(target)).counts.keys, 3);
  });
}

test("simultaneous writers leave a whole backup on such a server", async (context) => {
  const target = (await targetOn(context, strictBucket(501, "NotImplemented"))).below("a");
  await Promise.allSettled(
    ["a", "b", "c"].map((id) => writeBackup(target, sampleStream(3, 8, id))),
  );
  assert.equal((await verifyBackup(target)).counts.keys, 3);
});

test("a bucket is listed, and emptied although it answers 404 to a deletion", async (context) => {
  const objects = new Map<string, Buffer>();
  const parent = await targetOn(context, strictBucket(501, "NotImplemented", objects));
  const names = ["good", "cut", "robbed", "unfinished", "empty"];
  for (const [at, name] of names.entries()) {
    await storeSample(parent.below(name), "c", at + 1, name === "empty" ? 0 : 5);
  }
  const dataOf = (name: string) =>
    [...objects.keys()].find((each) => each.includes(`${name}/data`));
  objects.set(dataOf("cut") ?? "", Buffer.of(1));
  objects.delete(dataOf("robbed") ?? "");
  objects.delete("all/unfinished/manifest.json");
  const { backups, suggested } = await takeInventory(parent);
  assert.deepEqual(
    backups.map(({ state }) => state),
    ["unfinished", "complete", "damaged", "damaged", "complete"],
  );
  assert.deepEqual(suggested, ["s3://bucket/all/good"]);
  for (const name of names) {
    await deleteBackup(parent.below(name));
  }
  assert.equal(objects.size, 0);
  objects.set("all/snapshot.db", Buffer.from("data"));
  await assert.rejects(verifyBackup(parent.below("snapshot.db")), /is a file/);
  await assert.rejects(verifyBackup(parent.below("gone")), /does not exist/);
});

test("a refused object is told from refused credentials", async (context) => {
  const server = createServer(({ url = "" }, response) => {
    const [, code, status = 403] = /all\/(\w+)(?:-(\d+))?/.exec(url) ?? [];
    const body = `<Error><Code>${code}</Code><Message>no</Message></Error>`;
    response.writeHead(Number(status)).end(body);
  });
  const target = await targetOn(context, server);
  const kindOf = (code: string) =>
    buffer(target.read(code)).catch((error: unknown) => [isRefusedFile(error), isArchived(error)]);
  assert.deepEqual(await kindOf("InvalidObjectState"), [true, true]);
  assert.deepEqual(await kindOf("AccessDenied"), [true, false]);
  assert.deepEqual(await kindOf("InvalidAccessKeyId"), [false, false]);
  const isLocked = (code: string) => target.remove(code).catch(isRefusedFile);
  assert.equal(await isLocked("ObjectLockedByBucketPolicy-409"), true);
  assert.equal(await isLocked("InvalidRequest-400"), true);
  assert.equal(await isLocked("ExpiredToken-400"), false);
});

test("readers do without a sign of life that keeps failing", async (context) => {
  const server = createServer((_request, response) => response.writeHead(503).end());
  const chain = chainIn(await targetOn(context, server), "changes-c-1") ?? assert.fail();
  const timeout = AbortSignal.timeout.bind(AbortSignal);
  context.mock.method(AbortSignal, "timeout", () => timeout(50));
  assert.equal(await readSignOfLife(chain, {}), null);
});

test("a bucket and a directory read a part of a file", async (context) => {
  const server = createServer(({ headers }, response) =>
    response.writeHead(206).end(headers.range),
  );
  const [bucket, part] = [await targetOn(context, server), { start: 2, end: 5 }];
  assert.equal(String(await buffer(bucket.read("file", undefined, part))), "bytes=2-4");
  const directory = await openTarget(await temporaryDirectory(context));
  await directory.replace("file", Buffer.from("0123456"));
  assert.equal(String(await buffer(directory.read("file", undefined, part))), "234");
});

test("each failure of TLS names its cause", async (context) => {
  const issuer = await certificate("trusted", { isAuthority: true });
  const stranger = await certificate("stranger", { isAuthority: true });
  setDefaultCACertificates([issuer.cert]);
  const tls = async (wish: Parameters<typeof certificate>[1], options: ServerOptions = {}) => {
    const { cert, key } = await certificate("server", wish);
    return createTlsServer({ cert, key, ...options }, (_request, response) => response.end());
  };
  const saying = (text: string) =>
    createServer((_request, response) => response.writeHead(400).end(text));
  const old = { minVersion: "TLSv1", maxVersion: "TLSv1.1" } as const;
  const cases = [
    [await tls({}), "https", /is self-signed[^]*NODE_EXTRA_CA_CERTS/],
    [await tls({ issuer: stranger }), "https", /unknown authority[^]*NODE_EXTRA_CA_CERTS/],
    [await tls({ issuer, days: [-9, -1] }), "https", /has expired/],
    [await tls({ issuer, days: [1, 9] }), "https", /not valid yet/],
    [await tls({ issuer, host: "s3.example" }), "https", /is for another name/],
    [await tls({ issuer, usage: "clientAuth" }), "https", /not made for this use/],
    [await tls({ issuer }, { requestCert: true }), "https", /requires a client certificate/],
    [await tls({ issuer }, old), "https", /no version of TLS in common/],
    [createServer(), "https", /does not speak TLS/],
    [await tls({ issuer }), "http", /If the port expects TLS, write https/],
    [saying("Client sent an HTTP request to an HTTPS server.\n"), "http", /port expects TLS/],
    [
      saying("<html><body>The plain HTTP request was sent to HTTPS port<hr></body></html>"),
      "http",
      /port expects TLS/,
    ],
    [
      saying("<html><body>No required SSL certificate was sent<hr></body></html>"),
      "http",
      /requires a client certificate/,
    ],
  ] as const;
  for (const [server, scheme, message] of cases) {
    await assert.rejects((await targetOn(context, server, scheme)).list(), {
      code: "target",
      message,
    });
  }
});

test("renewed credentials are used without a restart, half-written ones not", async (context) => {
  let valid = "old";
  const server = createServer(({ headers, url }, response) => {
    const isValid = headers.authorization?.includes(`Credential=${valid}/`);
    response.writeHead(isValid && !url?.includes("theirs") ? 200 : 403).end();
  });
  const target = await targetOn(context, server);
  delete process.env["AWS_ACCESS_KEY_ID"];
  const store = (text: string) =>
    writeFile(process.env["AWS_SHARED_CREDENTIALS_FILE"] ?? assert.fail(), text);
  const textOf = (id: string) =>
    `[default]\naws_secret_access_key=secret\naws_access_key_id=${id}\n`;
  await store(textOf("old"));
  await target.sizeOf("file");
  for (const half of ["", textOf("renewed").slice(0, 40), textOf("renewed").slice(0, -4)]) {
    await store(half);
    await target.sizeOf("file");
    await assert.rejects(target.sizeOf("theirs"), /status 403/);
    await target.sizeOf("file");
  }
  valid = "renewed";
  await assert.rejects(target.sizeOf("file"), /credentials may be wrong or expired/);
  await store(textOf("renewed"));
  await Promise.all([target.sizeOf("file"), target.sizeOf("file")]);
  await store("");
  await target.sizeOf("file");
});

test("a directory bucket is not asked for the names after another", async (context) => {
  await targetOn(context, strictBucket(501, "NotImplemented"));
  const target = await openTarget("s3://fast--use1-az4--x-s3/all");
  await assert.rejects(target.list(undefined, "1"), {
    code: "target",
    message: /directory bucket/,
  });
});

test("a chain of 92 days is listed and continued with few requests", async (context) => {
  const [site, length, chain] = [new Site(), 800_000, "changes-1ccccccccccc-1"];
  const cluster = site.found();
  cluster.disk.level = 4;
  cluster.start();
  await site.run(30_000);
  const folderOf = (number: number) => String(number).padStart(9, "0");
  const segments = site.target.below(chain);
  const { records } = await keepAll(await readBackup(segments.below(folderOf(2))));
  const renamed = records.map((it) =>
    it.type === "begin" ? { ...it, backupId: `${chain}/${length}` } : it,
  );
  await writeBackup(segments.below(folderOf(length)), renamed.map(blockOf));
  let requests = 0;
  const answer = async (request: IncomingMessage, response: ServerResponse) => {
    const { pathname, searchParams: query } = new URL(request.url ?? "", "http://localhost");
    const prefix = query.get("prefix");
    requests += 1;
    if (prefix === null) {
      const names = pathname.split("/").slice(3);
      const folder = names.slice(0, -1).reduce((it, name) => it.below(name), site.target);
      const body = await buffer(folder.read(names.at(-1) ?? "")).catch(() => null);
      response.writeHead(body ? 200 : 404, { "content-length": body?.length ?? 0 });
      return void response.end(body ?? "");
    }
    if (/\/\d{9}\/$/.test(prefix)) {
      const file = `<Contents><Key>${prefix}manifest.json</Key></Contents>`;
      return void response.end(`<ListBucketResult>${file}</ListBucketResult>`);
    }
    const start = query.get("continuation-token") ?? query.get("start-after") ?? "";
    const after = Number(start.slice(prefix.length, prefix.length + 9));
    const numbers = Array.from(
      { length: Math.min(1000, length - after) },
      (_, at) => after + at + 1,
    );
    const isChain = prefix.includes(chain);
    const top = prefix === "all/" ? ((await site.target.list())?.folders ?? []) : [];
    const names = isChain ? numbers.map(folderOf) : top;
    const items = names.map(
      (it) => `<CommonPrefixes><Prefix>${prefix}${it}/</Prefix></CommonPrefixes>`,
    );
    const token = `<NextContinuationToken>${prefix}${names.at(-1)}</NextContinuationToken>`;
    const more = isChain && after + 1000 < length ? `<IsTruncated>true</IsTruncated>${token}` : "";
    response.end(`<ListBucketResult>${more}${items.join("")}</ListBucketResult>`);
  };
  const target = await targetOn(
    context,
    createServer((...call) => void answer(...call)),
  );
  const { continuous } = await takeInventory(target);
  assert.deepEqual([continuous?.periods.length, continuous?.problems], [1, []]);
  assert.ok(requests < 50, `${requests} requests`);
  const work = { signal: new AbortController().signal, onProgress() {} };
  const [end] = await new TargetArchive(target, null, cluster.disk.id).ends(work);
  assert.deepEqual([end?.number, requests < 75], [length, true]);
});
