import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { freePorts } from "../../scripts/lib/free-ports.ts";
import { newCertificates } from "../support/certificates.ts";
import { launchFlotilla } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const limit = { timeout: limits.jobMs };

/** Runs `flotilla start` with a settings file in `folder`. */
async function start(context: TestContext, folder: string, lines: readonly string[], env = {}) {
  const path = join(folder, "flotilla.conf");
  await writeFile(path, lines.join("\n"));
  const run = launchFlotilla(context, ["start", "--config", path], { env });
  context.after(() => context.diagnostic(run.said));
  return run;
}

test("flotilla start exits with 2 for a wrong settings file", limit, async (context) => {
  const run = await start(context, await temporaryDirectory(context), ["FLOTILLA_SHARD=1"]);
  assert.deepEqual(await run.ended, [2, null]);
  assert.match(run.said, /flotilla\.conf:1: .* did you mean FLOTILLA_SHARDS\?/);
});

test(
  "a node takes S3, tracing and an authority from its file, and stops at a signal",
  limit,
  async (context) => {
    const { folder } = await newCertificates(context, ["n1"]);
    const [cert, key] = await Promise.all(
      ["tls.crt", "tls.key"].map((name) => readFile(join(folder, "n1", name))),
    );
    const requests: string[] = [];
    const server = createServer({ cert, key }, (request, response) => {
      requests.push(`${request.url} ${request.headers.authorization}`);
      request.resume().on("end", () => response.writeHead(403).end());
    }).listen(0, "127.0.0.1");
    context.after(() => server.close().closeAllConnections());
    await once(server, "listening");
    const url = `https://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const port = await freePorts(2);
    const lines = [
      "FLOTILLA_DATA=data",
      "FLOTILLA_SHARDS=1",
      `FLOTILLA_HTTP_PORT=${port}`,
      `FLOTILLA_PEER_PORT=${port + 1}`,
      "FLOTILLA_BACKUP_TARGET=s3://bucket/path",
      "FLOTILLA_BACKUP_INTERVAL=1s",
      "FLOTILLA_AWAIT_RESTORE=false",
      "AWS_ACCESS_KEY_ID=id-of-file",
      "AWS_SECRET_ACCESS_KEY=hush",
      "NODE_EXTRA_CA_CERTS=ca.crt",
      `OTEL_EXPORTER_OTLP_ENDPOINT=${url}`,
      "OTEL_EXPORTER_OTLP_HEADERS=authorization=hush",
      "OTEL_BSP_SCHEDULE_DELAY=10",
    ];
    // Even a node that ignores the file must ask no server but this one.
    const env = { AWS_ENDPOINT_URL: url, AWS_EC2_METADATA_DISABLED: "true", FLOTILLA_COLOUR: "a" };
    const run = await start(context, folder, lines, env);
    await eventually("a write", limits.settleMs, async () => {
      const answer = await fetch(`http://127.0.0.1:${port}/v1/kv/a`, { method: "PUT", body: "1" });
      return answer.ok || null;
    });
    for (const sign of [/^\/bucket.*Credential=id-of-file\//, /^\/v1\/traces hush$/]) {
      await eventually(`a request like ${sign}`, limits.settleMs, () =>
        Promise.resolve(requests.find((each) => sign.test(each)) ?? null),
      );
    }
    run.child.kill("SIGTERM");
    assert.deepEqual(await run.ended, [0, null]);
    assert.match(run.said, /stopping.*SIGTERM/);
    assert.match(run.said, /FLOTILLA_COLOUR is not a setting, and has no effect/);
    assert.doesNotMatch(run.said, /hush/);
    assert.ok(existsSync(join(folder, "data", "flotilla.json")));
  },
);
