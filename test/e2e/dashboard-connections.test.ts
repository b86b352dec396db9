import assert from "node:assert/strict";
import { describe, test } from "node:test";
import type { Page, Request } from "playwright-core";
import { needsBrowser, useBrowser } from "../support/browser.ts";
import { startCluster } from "../support/cluster.ts";

const isStream = (request: Request) => /\/v1\/(events|watch)/.test(request.url());
const see = (page: Page, text: string) => page.getByText(text).first().waitFor();
const press = (page: Page, name: string) => page.getByRole("button", { name, exact: true }).click();
const setHidden = (page: Page, isHidden: boolean) =>
  page.evaluate(`Object.defineProperty(document, "hidden", { value: ${isHidden}, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"))`);

describe("the dashboard's connections", needsBrowser, () => {
  const open = useBrowser();

  test("one node, with what proxies do on the way", async (context) => {
    const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1 });
    const [url = ""] = urls;
    const put = (key: string, body: string) =>
      fetch(`${url}/v1/kv/${key}`, { method: "PUT", body });
    await put("a", "first");
    const scene = (name: string, place: string, run: (page: Page) => Promise<void>) =>
      context.test(name, async () => {
        const { page } = await open(`${url}/#/${place}`);
        await run(page).finally(() => page.context().close());
      });

    await scene("a page has one stream, and a hidden page none", "access", async (page) => {
      for (const [place, path] of [
        ["", "/v1/events"],
        ["keys?key=a", "/v1/watch"],
      ] as const) {
        await page.goto("about:blank");
        const paths: string[] = [];
        page.on("request", (it) => isStream(it) && paths.push(new URL(it.url()).pathname));
        const answered = () => page.waitForResponse((it) => isStream(it.request()));
        await Promise.all([answered(), page.goto(`${url}/#/${place}`)]);
        await Promise.all([page.waitForEvent("requestfailed", isStream), setHidden(page, true)]);
        await put("a", `missed ${path}`);
        await Promise.all([answered(), setHidden(page, false)]);
        assert.deepEqual(paths, [path, path]);
      }
      await see(page, "missed /v1/watch");
    });

    await scene("a page that lacks a script says what to do", "", async (page) => {
      assert.equal(await page.getByText("open one node directly").count(), 0);
      await page.route("**/keys/store.js", (route) => route.fulfill({ status: 404 }));
      await page.reload();
      await see(page, "open one node directly");
    });

    await scene("events count once on another node", "", async (page) => {
      const at = new Date().toISOString();
      let node = "n1";
      await page.route("**/v1/events?*", (route) => {
        const body = [
          { kind: "node_started", detail: `${node} is here`, at },
          { kind: "prefix_deleted", detail: "ann has deleted 4 keys", at },
        ].map((event, id) => `id: ${node}-${id}\ndata: ${JSON.stringify(event)}\n\n`);
        return route.fulfill({ body: body.join("") });
      });
      await page.reload();
      await see(page, "n1 is here");
      node = "n2";
      await see(page, "n2 is here");
      const shown = await page.locator(".events").innerText();
      assert.deepEqual(shown.match(/deleted \d+ keys/g), ["deleted 4 keys"]);
    });

    await scene("a silent stream is opened again", "", async (page) => {
      await page.clock.install();
      await page.reload();
      await see(page, "n1 has started");
      await Promise.all([page.waitForRequest(isStream), page.clock.fastForward(60_000)]);
    });

    await scene("a large value has its size without Content-Length", "keys", async (page) => {
      await put("big", "x".repeat(3 * 2 ** 20));
      await page.addInitScript(`const direct = fetch;
        window.fetch = async (...args) => {
          const answer = await direct(...args);
          const headers = [...answer.headers].filter(([name]) => name !== "content-length");
          return new Response(answer.body, { status: answer.status, headers });
        }`);
      await page.goto(`${url}/?#/keys?key=big`);
      assert.match(await page.locator(".facts").innerText(), /^3.0 MiB/);
      await see(page, "too large to edit");
    });

    await scene("a repeated write is no conflict", "keys?key=a", async (page) => {
      await page.route("**/v1/kv?key64=*", async (route) => {
        await route.fetch();
        await route.continue();
      });
      await press(page, "Edit");
      await page.getByLabel("Value").fill("mine");
      await press(page, "Save");
      await see(page, "Saved.");
      await page.locator("pre.value", { hasText: "mine" }).waitFor();
      await press(page, "Delete");
      await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
      await see(page, "Deleted “a”.");
      await page.unrouteAll({ behavior: "wait" });
    });
  });
});
