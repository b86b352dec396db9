import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { NodeTransport } from "../../client/connection/transport/node-transport.ts";
import { parseCertificate } from "../../cluster/transport/certificate.ts";
import { peerCredentials } from "../../cluster/transport/credentials.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { startGrpc } from "./grpc-harness.ts";
import { assertTalking } from "./harness.ts";

/** Creates a root with two intermediates. n1 and n2 belong to `middle`, and n3 to `sibling`. */
async function newChains(t: TestContext) {
  const cwd = await temporaryDirectory(t);
  const issue = (name: string, days: number, issuer: string | null, isNode = false) => {
    const words = [
      `req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days ${days}`,
      `-subj /CN=${name} -keyout ${name}.key -out ${name}.crt`,
      isNode
        ? `-addext subjectAltName=IP:127.0.0.1,URI:flotilla://test/node/${name}`
        : "-addext basicConstraints=critical,CA:TRUE",
      ...(issuer === null ? [] : [`-CA ${issuer}.crt -CAkey ${issuer}.key`]),
    ];
    execFileSync("openssl", words.join(" ").split(" "), { cwd, stdio: "pipe" });
  };
  issue("root", 100, null);
  issue("middle", 5, "root");
  issue("sibling", 50, "root");
  issue("n1", 30, "middle", true);
  issue("n2", 30, "middle", true);
  issue("n3", 30, "sibling", true);
  const pem = (...names: string[]) =>
    names.map((name) => readFileSync(join(cwd, `${name}.crt`), "utf8")).join("");
  const parse = (chain: string[], trusted: string[]) =>
    parseCertificate({
      certificate: pem(...chain),
      key: readFileSync(join(cwd, `${chain[0]}.key`), "utf8"),
      authorities: trusted.length === 0 ? null : pem(...trusted),
    });
  return { pem, parse };
}

test("nodes trust an intermediate authority in ca.crt, but not its siblings", async (t) => {
  const { parse } = await newChains(t);
  const start = (id: string, chain: string[], trusted: string[]) => {
    const certificate = { current: parse([id, ...chain], trusted), onChange: () => {} };
    return startGrpc(t, { id }, {}, peerCredentials(null, { certificate, isRequired: true }));
  };
  const n1 = await start("n1", [], ["middle"]);
  await assertTalking(n1, await start("n2", ["middle"], ["middle"]));
  const n3 = await start("n3", ["sibling", "root"], ["root", "middle"]);
  await assert.rejects(n1.transport.hello(n3.address, n1.helloRequest, 60_000), /certificate/);
  await assert.rejects(n3.transport.hello(n1.address, n3.helloRequest, 60_000));
  await n1.until("the refusal", () => n1.describe().includes("certificate is not valid"));
});

test("the client trusts an intermediate authority, but not its siblings", async (t) => {
  const { pem, parse } = await newChains(t);
  const server = createServer(parse(["n1", "middle"], []).context, (_, response) => response.end());
  t.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `https://127.0.0.1:${(server.address() as AddressInfo).port}/`;
  const send = (authority: string) => {
    const transport = new NodeTransport({ ca: pem(authority) });
    t.after(() => transport.close());
    return transport.send({ method: "GET", url, headers: {}, body: null }, t.signal);
  };
  assert.equal((await send("middle")).status, 200);
  await assert.rejects(send("sibling"), /certificate/);
});

test("a certificate expires with the first authority in its own chain", async (t) => {
  const { pem, parse } = await newChains(t);
  const endOf = (name: string) => new X509Certificate(pem(name)).validToDate.getTime();
  assert.equal(parse(["n1", "middle"], ["root"]).expiresMs, endOf("middle"));
  assert.equal(parse(["n1"], ["root", "middle"]).expiresMs, endOf("middle"));
  assert.equal(parse(["n1", "middle"], []).expiresMs, endOf("middle"));
  assert.equal(parse(["n3", "sibling"], ["middle", "root"]).expiresMs, endOf("n3"));
  t.mock.timers.enable({ apis: ["Date"], now: endOf("middle") + 1 });
  assert.throws(() => parse(["n1", "middle"], ["root"]), /an authority of the certificate expired/);
});
