import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { copyFile, writeFile } from "node:fs/promises";
import { get } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { openAuthority } from "../../scripts/lib/certificate-folders.ts";
import { newCertificates, type TestCertificates } from "../support/certificates.ts";
import { freePorts, startCluster, startMaxMs, type TestCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { SteadyRequests } from "./steady-requests.ts";

const ids = ["n1", "n2", "n3"];

/** Ciphers of TLS 1.2 with forward secrecy and authenticated encryption. */
const strongCiphers = /^ECDHE-(ECDSA|RSA)-(AES(128|256)-GCM-SHA(256|384)|CHACHA20-POLY1305)$/;

interface Ended {
  readonly code: number | null;
  /** Standard output, followed by standard error. */
  readonly output: string;
}

function run(program: string, args: readonly string[], input = "", env = process.env): Ended {
  const options = { input, env, encoding: "latin1", timeout: limits.settleMs } as const;
  const { status, stdout, stderr, error } = spawnSync(program, args, options);
  assert.ok(error === undefined, `${program}: ${error?.message}`);
  return { code: status, output: stdout + stderr };
}

/** Begins a TLS connection with openssl, and closes it after the handshake. */
function handshake(address: string, ca: string, ...flags: readonly string[]): Ended {
  const verify = ["-CAfile", ca, "-verify_return_error"];
  return run("openssl", ["s_client", "-connect", address, ...verify, ...flags]);
}

test("Nodes with TLS", { timeout: limits.jobMs }, async (context) => {
  const certificates = await newCertificates(context, ids);
  const running = await startCluster(context, { certificates: certificates.folder, shards: 2 });
  const [first] = running.cluster.nodes;
  assert.ok(first !== undefined);
  const { ca } = certificates;

  await context.test("accept only TLS 1.2 and newer, and no weak cipher, from openssl", () => {
    for (const version of ["-tls1_2", "-tls1_3"]) {
      const { code, output } = handshake(first.http, ca, version);
      assert.equal(code, 0, output);
      assert.match(output, /Verification: OK/);
    }
    // With security level 0, openssl offers all ciphers.
    const all = "ALL:eNULL:@SECLEVEL=0";
    for (const version of ["-tls1", "-tls1_1"]) {
      const { code, output } = handshake(first.http, ca, version, "-cipher", all);
      assert.notEqual(code, 0, version);
      assert.match(output, /alert protocol version/, version);
    }
    const ciphers = run("openssl", ["ciphers", "-s", "-tls1_2", all]).output.trim().split(":");
    const weak = ciphers.filter((name) => !strongCiphers.test(name));
    assert.ok(weak.length > 20 && weak.length < ciphers.length, ciphers.join(" "));
    const offer = `${weak.join(":")}:@SECLEVEL=0`;
    const { code, output } = handshake(first.http, ca, "-tls1_2", "-cipher", offer);
    assert.notEqual(code, 0);
    assert.match(output, /alert handshake failure/);
  });

  await context.test("prove their names to curl", () => {
    const curl = (...args: string[]) => run("curl", ["--silent", "--show-error", ...args]);
    const [, port] = first.http.split(":");
    const url = `https://localhost:${port}/livez`;
    assert.equal(curl("--cacert", ca, url).code, 0);
    const mismatch = ["--connect-to", `other.example:${port}:127.0.0.1:${port}`];
    const other = curl("--cacert", ca, ...mismatch, `https://other.example:${port}/livez`);
    assert.equal(other.code, 60, other.output);
    assert.match(other.output, /subject name/);
    const unknown = curl(url);
    assert.equal(unknown.code, 60, unknown.output);
  });

  await context.test("pass the health check of the image", async () => {
    const program = fileURLToPath(new URL("../../server/healthcheck.ts", import.meta.url));
    const check = (address: string) => {
      const env = { ...process.env, FLOTILLA_HTTP_PORT: address.split(":")[1] };
      return run(process.execPath, [program], "", env).code;
    };
    assert.equal(check(first.http), 0);
    assert.equal(check(`127.0.0.1:${await freePorts(1)}`), 1);
  });

  await context.test("accept only the certificate of a node on the port for nodes", async () => {
    const authority = await openAuthority(certificates.folder, "test");
    const issued = await authority.issue({ names: ["n2"], nodes: [], days: 1 });
    const client = {
      cert: join(certificates.folder, "c.crt"),
      key: `${certificates.folder}/c.key`,
    };
    await writeFile(client.cert, issued.certificate);
    await writeFile(client.key, issued.key);
    const ofNode = join(certificates.folder, "n2");
    const node = { cert: join(ofNode, "tls.crt"), key: join(ofNode, "tls.key") };
    // An HTTP/2 server sends its settings first, and then refuses the invalid frame.
    const greeting = ({ cert, key }: typeof client) => {
      const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
      const flags = ["-quiet", "-alpn", "h2", "-cert", cert, "-key", key];
      const args = ["s_client", "-connect", first.peer, "-CAfile", ca, ...flags];
      const options = { input: preface + "x".repeat(100), timeout: limits.settleMs } as const;
      return spawnSync("openssl", args, options).stdout.length;
    };
    assert.equal(greeting(client), 0);
    assert.ok(greeting(node) > 0);
  });

  await context.test("change all certificates and the authority under load", async (each) => {
    const next = await newCertificates(each, ids);
    const trusted = [ca, next.ca].map((file) => readFileSync(file, "utf8")).join("");
    const restarts = await streamRestarts(running, trusted);
    const clients = running.urls.flatMap((url) =>
      [true, false].map((keepsConnection) => {
        return new SteadyRequests({ url, ca: trusted, keepsConnection });
      }),
    );
    await changeAuthority(running, certificates, next, trusted);
    const counts = clients.map(({ count }) => count);
    await eventually("every client has sent more requests", limits.settleMs, async () =>
      clients.every(({ count }, at) => count > (counts[at] ?? 0) + 2) ? true : null,
    );
    await Promise.all(clients.map((client) => client.stop()));
    each.diagnostic(`${clients.reduce((sum, { count }) => sum + count, 0)} requests`);
    assert.deepEqual(
      clients.flatMap(({ failures }) => failures),
      [],
    );
    const connections = clients.map((client) => client.connections);
    const kept = running.urls.map((_, at) => connections[2 * at]);
    assert.deepEqual(kept, [1, 1, 1], "connections of clients stay open");
    assert.equal(await streamRestarts(running, trusted), restarts, "nodes stay connected");
    // After its restart, n3 trusts only the new authority. It can connect to the other nodes only
    // if their certificates come from the new authority.
    await running.cluster.restart("n3");
    await running.cluster.ready(startMaxMs);
    assert.equal(handshake(first.http, next.ca).code, 0);
    assert.notEqual(handshake(first.http, ca).code, 0);
  });
});

/**
 * Replaces the authority and all certificates of a running cluster in the three steps of
 * docs/security.md. `both` has the certificates of both authorities.
 */
async function changeAuthority(
  { lines }: TestCluster,
  { folder }: TestCertificates,
  next: TestCertificates,
  both: string,
): Promise<void> {
  const steps: readonly ((id: string) => Promise<void>)[] = [
    (id) => writeFile(join(folder, id, "ca.crt"), both),
    async (id) => {
      for (const file of ["tls.key", "tls.crt"]) {
        await copyFile(join(next.folder, id, file), join(folder, id, file));
      }
    },
    (id) => copyFile(next.ca, join(folder, id, "ca.crt")),
  ];
  for (const [at, step] of steps.entries()) {
    await Promise.all(ids.map(step));
    await eventually("the new certificate on every node", limits.settleMs, async () => {
      const uses = lines.filter((line) => line.includes("using the new certificate"));
      return uses.length === ids.length * (at + 1) ? true : null;
    });
  }
}

/** Returns how often the nodes have reconnected to each other. */
async function streamRestarts({ urls }: TestCluster, ca: string): Promise<number> {
  let sum = 0;
  for (const url of urls) {
    const [answer] = await once(get(`${url}/metrics`, { ca, agent: false }), "response");
    const metrics = await text(answer);
    const values = [...metrics.matchAll(/^flotilla_peer_stream_restarts_total\{.*\} (\d+)$/gm)];
    assert.equal(values.length, ids.length - 1);
    sum += values.reduce((total, [, value]) => total + Number(value), 0);
  }
  return sum;
}
