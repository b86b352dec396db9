// The packed client in the real runtimes.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFile, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { pathToFileURL } from "node:url";
import { Flotilla } from "../../../client/index.ts";
import { newCertificates } from "../../support/certificates.ts";
import { startCluster } from "../../support/cluster.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import { runWell } from "../../support/run.ts";
import { listen } from "../../support/sockets.ts";
import { answers, refuses } from "../scripted-node.ts";
import * as hosts from "./hosts.ts";

const alone = { nodes: 1, shards: 1, replicationFactor: 1 };

/** Starts a node with TLS and a token. */
async function startSecure(context: TestContext) {
  const { folder, ca } = await newCertificates(context, ["n1"]);
  const token = randomBytes(32).toString("base64url");
  await writeFile(join(folder, "token"), token);
  const flags = [`--bootstrap-token-file=${join(folder, "token")}`];
  const { cluster } = await startCluster(context, { ...alone, certificates: folder, flags });
  return { url: `https://${cluster.nodes[0]?.http.replace(/.*\/\//, "")}`, token, ca };
}

/**
 * Starts a node that has no room for idempotency keys, and gives no answer to a write without one.
 * Its answers to reads stall after their first byte.
 */
async function startScripted(context: TestContext) {
  const keyless: string[] = [];
  const server = createServer((request, response) => {
    const { method, url = "", headers } = request;
    request.resume();
    if (url.includes("warm") || url.startsWith("/v1/cluster")) {
      refuses(404, "not_found")(request, response);
    } else if (method === "GET") {
      response.writeHead(200, { "content-type": "application/json" }).write("{");
    } else if ("idempotency-key" in headers) {
      refuses(429, "too_many_idempotency_keys", { retryable: true })(request, response);
    } else {
      keyless.push(url);
      request.on("end", () => url.includes("breaks") && request.socket.destroy());
    }
  });
  return { url: `http://${await listen(context, server)}`, keyless };
}

/** Starts all that the cases talk to. */
async function startScene(context: TestContext) {
  const { cluster, urls } = await startCluster(context, { shards: 4 });
  const single = await startCluster(context, alone);
  const { ca, ...secure } = await startSecure(context);
  const scripted = await startScripted(context);
  const actions = {
    "/freeze": () => single.cluster.pause("n1"),
    "/kill": () => cluster.kill("n1"),
    "/keyless": () => scripted.keyless.splice(0),
  };
  const control = createServer((request, response) => {
    const answer = (result = {}) => answers(200, result)(request, response);
    void Promise.resolve(actions[request.url]()).then(answer);
  });
  const mend = async () => {
    single.cluster.resume("n1");
    if (cluster.nodes[0]?.pid === null) {
      await cluster.restart("n1");
    }
    await Promise.all([cluster, single.cluster].map((each) => each.ready(limits.settleMs)));
  };
  const settings = {
    urls,
    single: single.urls[0],
    peer: single.cluster.nodes[0]?.peer,
    scripted: scripted.url,
    control: `http://${await listen(context, control)}`,
  };
  return { settings, secure, ca, mend };
}

test("The packed client", async (context) => {
  const project = await hosts.install(context);
  const { settings, secure, ca, mend } = await startScene(context);
  const site = { project, ca, endpoints: settings.urls.join() };
  const { cases } = await import(pathToFileURL(join(project, "cases.mjs")).href);
  await using client = new Flotilla({ endpoints: settings.urls });
  await client.put("greeting", "good morning");
  let runs = 0;

  /** Runs all cases in a host. `options` make its clients trust the authority. */
  async function runCases(runtime: TestContext, { url, launched }, options = {}) {
    const ask = async (name: string, more: object) => {
      const body = JSON.stringify({ name, ...settings, secure: { ...secure, options }, ...more });
      const signal = AbortSignal.timeout(limits.settleMs);
      const answer = await fetch(`${url}/run`, { method: "POST", body, signal });
      const text = await answer.text();
      assert.ok(text === "ok", `${text}\n${launched.said.slice(-2000)}`);
    };
    for (const name of Object.keys(cases)) {
      await runtime.test(name, () => ask(name, { prefix: `${++runs}/` }).finally(mend));
    }
    await runtime.test("calls that nobody has awaited block no later one", async () => {
      const prefix = `${++runs}/`;
      for (let at = 0; at < 200; at++) {
        await ask("hasty", { prefix, at });
      }
      await ask("patient", { prefix });
    });
    assert.doesNotMatch(launched.said, /flotilla|uncaught|unhandled|Node\.js API/i);
    await runtime.test("a mirror and a lock tell whether they outlast their request", async () => {
      const prefix = `${++runs}/`;
      await ask("keep", { prefix });
      await ask("look", { prefix });
    });
  }

  for (const name of ["node", "bun", "deno"] as const) {
    await context.test(`in ${name} ${hosts.versions[name] ?? process.version}`, async (runtime) => {
      const tls = { ca: await readFile(ca, "utf8") };
      await runCases(runtime, await hosts.startServer(runtime, name, site), { tls });
      await runtime.test("a program lives through its pauses, and ends by itself", async () => {
        const program = `import { Flotilla } from "flotilla-client";
          const client = new Flotilla({ endpoints: "${site.endpoints.replaceAll("127.0.0.1", "localhost")}" });
          const lock = await client.lock("${name}", { ttl: "2s" });
          await new Promise((resolve) => (lock.onRenewed = resolve));
          console.log((await lock.release(), await client.get("greeting")).text());`;
        await writeFile(join(project, "once.mjs"), program);
        const [path, args, options] = hosts.commandOf(
          name,
          site,
          "once.mjs",
          settings.urls.map((url) => `localhost:${new URL(url).port}`).join(),
        );
        const said = await runWell(path, args, { ...options, timeoutMs: limits.settleMs });
        assert.equal(said, "good morning\n");
      });
    });
  }

  for (const name of ["bun", "deno"] as const) {
    await context.test(`in ${name} ${hosts.oldest[name]}`, async (runtime) => {
      const host = await hosts.startServer(runtime, name, { ...site, isOldest: true });
      await runCases(runtime, host, { tls: { ca: await readFile(ca, "utf8") } });
    });
  }

  for (const date of hosts.compatibilityDates) {
    await context.test(`in workerd ${hosts.versions.workerd} as of ${date}`, async (runtime) => {
      const host = await hosts.startWorkers(runtime, date, site);
      await runCases(runtime, host);
      await runtime.test("the example of the README works", async () => {
        await client.delete("visits");
        for (let at = 0; at < 3; at++) {
          assert.equal(await (await fetch(host.exampleUrl)).text(), "good morning");
        }
        await eventually(
          "3 visits",
          limits.stepMs,
          async () => (await client.getJson("visits")) === 3,
        );
      });
    });
  }

  await context.test(`at the edge of Next.js ${hosts.versions.next}`, async (runtime) => {
    const host = await hosts.startNext(runtime, site);
    await runtime.test("its build has no warning about the client", () => {
      assert.doesNotMatch(host.built, /flotilla-client|Node\.js API/);
    });
    await runtime.test("middleware, a route and a page read a key", async () => {
      await client.put("greeting", "good evening");
      await client.put("redirects/old", "/route");
      assert.equal(await (await fetch(`${host.url}/old`)).text(), "good evening");
      assert.match(await (await fetch(host.url)).text(), /<p>good evening<\/p>/);
    });
    await runCases(runtime, host);
  });
});
