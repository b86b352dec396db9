import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { stripTypeScriptTypes } from "node:module";
import { test } from "node:test";
import { chromium } from "playwright-core";
import { whyNoProgram } from "../ops/support/debian-program.ts";
import { startServer } from "../server/support.ts";
import { limits } from "../support/limits.ts";

const reason = await whyNoProgram("chromium");
const origin = "http://trusted.example";

test("A web page can use the client", { skip: reason ?? false }, async (context) => {
  const server = await startServer({ httpAllowedOrigins: new Set([origin]) });
  context.after(() => server.close());
  const { url } = await server.listen();
  const browser = await chromium.launch({
    executablePath: "/usr/bin/chromium",
    // Other browsers do not ask the user before a page connects to a local address.
    args: ["--no-sandbox", "--disable-features=LocalNetworkAccessChecks"],
  });
  context.after(() => browser.close());
  const page = await browser.newPage();
  const errors: string[] = [];
  page.on("pageerror", (error) => errors.push(error.message));
  const paths: string[] = [];
  page.on("request", (request) => paths.push(new URL(request.url()).pathname));
  await page.route(`${origin}/**`, async (route) => {
    const path = new URL(route.request().url()).pathname;
    if (path.endsWith(".ts")) {
      const source = await readFile(new URL(`../..${path}`, import.meta.url), "utf8");
      await route.fulfill({ contentType: "text/javascript", body: stripTypeScriptTypes(source) });
    } else {
      await route.fulfill({ contentType: "text/html", body: script(url) });
    }
  });
  await page.goto(`${origin}/page`);
  await page.waitForFunction('document.title !== ""', null, { timeout: limits.settleMs });
  assert.deepEqual(errors, []);
  assert.equal(await page.title(), "hello, watched, true, 1 2 3 4");
  assert.ok(paths.includes("/v1/combined"));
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
