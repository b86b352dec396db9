import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { stripTypeScriptTypes } from "node:module";
import { test, type TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";
import { whyNoProgram } from "../ops/support/debian-program.ts";
import { startServer } from "../server/support.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";

const reason = await whyNoProgram("chromium");
const origin = "http://trusted.example";

/** Opens a page that can import the files of the repository. Resolves to its title. */
async function visit(context: TestContext, html: string, kill = async () => {}) {
  const browser = await chromium.launch({
    executablePath: "/usr/bin/chromium",
    // Other browsers do not ask the user before a page connects to a local address.
    args: ["--no-sandbox", "--disable-features=LocalNetworkAccessChecks"],
  });
  context.after(() => browser.close());
  const page = await browser.newPage();
  await page.exposeFunction("kill", kill);
  const errors: string[] = [];
  page.on("pageerror", (error) => errors.push(error.message));
  const paths: string[] = [];
  page.on("request", (request) =>
    paths.push(`${request.method()} ${new URL(request.url()).pathname}`),
  );
  await page.route(`${origin}/**`, async (route) => {
    const path = new URL(route.request().url()).pathname;
    if (path.endsWith(".ts")) {
      const source = await readFile(new URL(`../..${path}`, import.meta.url), "utf8");
      await route.fulfill({ contentType: "text/javascript", body: stripTypeScriptTypes(source) });
    } else if (path.endsWith(".mjs")) {
      await route.fulfill({ path: fileURLToPath(new URL(`../..${path}`, import.meta.url)) });
    } else {
      await route.fulfill({ contentType: "text/html", body: html });
    }
  });
  await page.goto(`${origin}/page`);
  await page.waitForFunction('document.title !== ""', null, { timeout: limits.settleMs });
  assert.deepEqual(errors, []);
  return { title: await page.title(), paths };
}

test("A web page can use the client", { skip: reason ?? false }, async (context) => {
  const server = await startServer({ httpAllowedOrigins: new Set([origin]) });
  context.after(() => server.close());
  const { title, paths } = await visit(context, script((await server.listen()).url));
  assert.equal(title, "hello, watched, true, 1 2 3 4");
  assert.ok(paths.includes("POST /v1/combined"));
  // A connection of the first watch's own would be a second one for this tab.
  assert.ok(paths.includes("POST /v1/watch") && !paths.includes("GET /v1/watch"));
});

test("A web page keeps 100 watches through a kill", { skip: reason ?? false }, async (context) => {
  const flags = [`--http-allowed-origins=${origin}`];
  const { cluster, urls } = await startCluster(context, { shards: 4, flags });
  const html = `<!doctype html><script type="module">
    import { Flotilla } from "/client/browser.ts";
    import { followHundred } from "/test/client/runtimes/hundred-watches.mjs";
    const client = new Flotilla({ endpoints: "${urls[0]}" });
    document.title = await followHundred(client, kill).then(() => "done", String);
  </script>`;
  assert.equal((await visit(context, html, () => cluster.kill("n1"))).title, "done");
});

/** Returns a page that writes, reads, watches and locks, and puts the results into its title. */
function script(url: string): string {
  return `<!doctype html><script type="module">
    import { Flotilla } from "/client/browser.ts";
    const client = new Flotilla({ endpoints: "${url}" });
    await client.put("greeting", "hello");
    const words = [(await client.get("greeting")).text()];
    for await (const event of client.watch({ prefix: "w" })) {
      if (event.type === "synced") await client.put("w1", "watched");
      if (event.type === "put") { words.push(event.entry.text()); break; }
    }
    const lock = await client.lock("l");
    words.push(Number(lock.token) > 0);
    await lock.release();
    const sums = await Promise.all([1, 2, 3, 4].map((by) => client.increment("n" + by, { by })));
    words.push(sums.join(" "));
    document.title = words.join(", ");
  </script>`;
}
