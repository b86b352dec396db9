import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { after, before, describe, test } from "node:test";
import { chromium, type Browser, type Page } from "playwright-core";
import { whyNoProgram } from "../ops/support/debian-program.ts";
import { startServer, type TestServer } from "../server/support.ts";
import { limits } from "../support/limits.ts";

const reason = await whyNoProgram("chromium");
if (reason !== null) {
  console.log(`the tests with a real browser are skipped: ${reason}`);
}

/**
 * Returns a page that tries to change a key in each way that browsers allow to pages of any origin.
 * Then it tries to read a key, and puts the result into its title.
 */
const attack = (keys: string): string => `<!doctype html>
<iframe name="answer"></iframe>
<form method="post" enctype="text/plain" target="answer" action="${keys}/form?op=append">
  <input name="a" value="b">
</form>
<script type="module">
  document.forms[0].submit();
  navigator.sendBeacon("${keys}/beacon?op=append", "x");
  await fetch("${keys}/simple?op=append", { method: "POST", mode: "no-cors", body: "x" });
  const read = await fetch("${keys}/known").then((answer) => answer.text(), () => "nothing");
  document.title = "read " + read;
</script>`;
const attackedKeys = ["form", "beacon", "simple"];

describe("a page in a browser that reaches a node", { skip: reason ?? false }, () => {
  const answered = new EventEmitter();
  let posts: number[] = [];
  let browser: Browser;
  let server: TestServer;
  let port = 0;

  before(async () => {
    const observer = {
      onRequest: () => {},
      onRefused: () => {},
      onCut: () => {},
      onAnswer: ({ method, code }: { method: string; code: number }) => {
        if (method === "POST") {
          posts.push(code);
          answered.emit("post");
        }
      },
    };
    const config = { httpAllowedOrigins: new Set(["http://trusted.example"]) };
    server = await startServer(config, { observer });
    ({ port } = await server.listen());
    const args = [
      "--no-sandbox",
      // Resolve the names of the test to this machine. An attacker can do the same, because the
      // owner of a domain decides to which address it resolves.
      "--host-resolver-rules=MAP *.example 127.0.0.1",
      // Chromium asks the user before a page connects to a local address. Turn this question off,
      // because other browsers do not ask.
      "--disable-features=LocalNetworkAccessChecks",
    ];
    browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args });
  });
  after(async () => {
    await browser.close();
    await server.close();
  });

  /**
   * Opens a page with the content `html` and the origin `origin`. The content does not come from
   * the node.
   */
  async function openPage(origin: string, html: string): Promise<Page> {
    const page = await browser.newPage();
    const url = `${origin}/page`;
    await page.route(url, (route) => route.fulfill({ contentType: "text/html", body: html }));
    await page.goto(url);
    return page;
  }

  /**
   * Opens the attacking page with the origin `origin`. The page reaches the node at the URL
   * `target`.
   */
  async function attackFrom(
    origin: string,
    target: string,
  ): Promise<{ readonly codes: readonly number[]; readonly title: string }> {
    posts = [];
    await server.request({ method: "PUT", url: "/v1/kv/known", payload: "a value" });
    const page = await openPage(origin, attack(`${target}/v1/kv`));
    const signal = AbortSignal.timeout(limits.stepMs);
    while (posts.length < attackedKeys.length) {
      await once(answered, "post", { signal });
    }
    await page.waitForFunction('document.title !== ""', null, { timeout: limits.stepMs });
    const title = await page.title();
    await page.close();
    return { codes: posts, title };
  }

  /** Returns the attacked keys that exist, and deletes them. */
  async function changedKeys(): Promise<readonly string[]> {
    const changed: string[] = [];
    for (const key of attackedKeys) {
      const answer = await server.request({ method: "DELETE", url: `/v1/kv/${key}` });
      changed.push(...(answer.json<{ deleted: boolean }>().deleted ? [key] : []));
    }
    return changed;
  }

  test("changes and reads nothing when it is of another site", async () => {
    const { codes, title } = await attackFrom("http://evil.example", `http://127.0.0.1:${port}`);
    assert.deepEqual([codes, title], [[403, 403, 403], "read nothing"]);
    assert.deepEqual(await changedKeys(), []);
  });

  test("changes and reads nothing when its own name leads to the node", async () => {
    const own = `http://evil.example:${port}`;
    const { codes, title } = await attackFrom(own, own);
    assert.deepEqual(codes, [403, 403, 403]);
    assert.match(title, /^read .*unknown_host/);
    assert.deepEqual(await changedKeys(), []);
  });

  for (const [what, origin, target] of [
    ["its origin is trusted", () => "http://trusted.example", () => `http://127.0.0.1:${port}`],
    ["it is the node's own", () => `http://localhost:${port}`, () => `http://localhost:${port}`],
  ] as const) {
    test(`changes and reads keys when ${what}`, async () => {
      const { codes, title } = await attackFrom(origin(), target());
      assert.deepEqual([codes, title], [[201, 201, 201], "read a value"]);
      assert.deepEqual(await changedKeys(), attackedKeys);
    });
  }

  test("follows changes with EventSource, and writes with fetch, when its origin is trusted", async () => {
    const node = `http://127.0.0.1:${port}`;
    const html = `<!doctype html><script type="module">
      const source = new EventSource("${node}/v1/watch?prefix=followed");
      source.addEventListener("put", ({ data }) => { document.title = data; });
      source.onopen = () => fetch("${node}/v1/kv/followed", {
        method: "PUT", headers: { "Idempotency-Key": "1" }, body: "x",
      }).then((answer) => { document.body.textContent = answer.headers.get("ETag"); });
    </script><body>`;
    const page = await openPage("http://trusted.example", html);
    await page.waitForFunction('document.title !== "" && document.body.textContent', null, {
      timeout: limits.stepMs,
    });
    assert.match(await page.title(), /followed/);
    assert.match(await page.locator("body").innerText(), /^"\d+"$/);
    await page.close();
  });

  test("runs no script when it is a stored value", async () => {
    const html = `<!doctype html><h1>stored</h1><script>
      fetch("/v1/kv/simple", { method: "POST", body: "x" }); document.title = document.domain;
    </script><img src="x:" onerror="document.title = 'run'">`;
    const headers = { "content-type": "text/html" };
    await server.request({ method: "PUT", url: "/v1/kv/page", headers, payload: html });
    const page = await browser.newPage();
    const isBlocked = page.waitForEvent("console", {
      predicate: (message) => /Blocked script execution/.test(message.text()),
      timeout: limits.stepMs,
    });
    await page.goto(`http://127.0.0.1:${port}/v1/kv/page`);
    await isBlocked;
    assert.equal(await page.locator("h1").innerText(), "stored");
    assert.equal(await page.title(), "");
    await page.close();
    // The script does run if the same page comes without the headers of the node.
    const control = await openPage(`http://127.0.0.1:${port}`, html);
    assert.notEqual(await control.title(), "");
    await control.close();
  });
});
