import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import dns from "node:dns";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla, NotDoneError } from "../../client/index.ts";
import { temporaryDirectory } from "../support/temporary.ts";

test("The option tls", async (context) => {
  const cwd = await temporaryDirectory(context);
  const words = `req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes
    -subj /CN=node -keyout key -out cert -addext subjectAltName=DNS:localhost`;
  execFileSync("openssl", words.split(/\s+/), { cwd, stdio: "pipe" });
  const ca = readFileSync(join(cwd, "cert"), "utf8");
  const server = createServer({ cert: ca, key: readFileSync(join(cwd, "key")) }, (_, response) => {
    response.writeHead(403).end(JSON.stringify({ code: "forbidden", detail: "arrived" }));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close());
  const endpoints = `localhost:${(server.address() as AddressInfo).port}`;
  const putEnds = async (tls: object, message: RegExp) => {
    await using client = new Flotilla({ endpoints, tls } as never);
    await assert.rejects(client.put("k", "v"), { name: NotDoneError.name, message });
  };

  await context.test("may have members without a value", async () => {
    await putEnds({ ca, checkServerIdentity: undefined, minDHSize: null, pfx: "" }, /arrived/);
  });

  await context.test("chooses the family of addresses", async (each) => {
    const found = [
      { address: "unusable", family: 6 },
      { address: "127.0.0.1", family: 4 },
    ];
    each.mock.method(
      dns,
      "lookup",
      (_host: string, _options: object, answer: (...all: unknown[]) => void) => answer(null, found),
    );
    await putEnds({ ca, family: 4 }, /arrived/);
  });

  await context.test("is named if Node.js refuses it, and the write is not done", async () => {
    for (const wrong of [
      { minVersion: "1.2" },
      { ciphers: "none" },
      { pfx: Buffer.from("x") },
      { ca: Promise.resolve(ca) },
    ]) {
      await putEnds({ ca, ...wrong }, /settings of TLS cannot be used/);
    }
  });

  await context.test("is explained if ca is a file name or has escaped line ends", async () => {
    await putEnds({ ca: join(cwd, "cert") }, /not PEM text/);
    await putEnds({ ca: ca.replaceAll("\n", "\\n") }, /not PEM text/);
  });
});
