// Runs alone, because it measures how soon the page reacts.
import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { readFileSync } from "node:fs";
import { describe, test, type TestContext } from "node:test";
import type { Page } from "playwright-core";
import type { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import {
  hiddenWidthOf,
  needsBrowser,
  tabTo,
  useBrowser,
  violationsOf,
} from "../support/browser.ts";
import { busiestLeader, clusterSeenBy } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { notInGate } from "../support/limits.ts";

const views = ["", "keys", "locks", "backups", "requests"];

describe("the dashboard in a browser", needsBrowser, () => {
  const open = useBrowser();

  test("a cluster of three processes", async (context) => {
    const { cluster, urls } = await startCluster(context);
    const [url = ""] = urls;

    await context.test(
      "every view is accessible, in light and dark, wide and narrow",
      notInGate,
      async () => {
        for (const [width, scheme] of [
          [1300, "light"],
          [375, "dark"],
        ] as const) {
          const { page, complaints } = await open(url, { width, colorScheme: scheme });
          for (const view of views) {
            await page.goto(`${url}/#/${view}`);
            await page.locator("main h2").first().waitFor();
            assert.deepEqual(await violationsOf(page), [], `${view} at ${width} pixels`);
            assert.equal(await hiddenWidthOf(page), 0, `${view} fits into ${width} pixels`);
          }
          assert.deepEqual(complaints, []);
          await page.context().close();
        }
      },
    );

    await context.test("the list of keys is not called empty before it is read", async () => {
      const { page } = await open(url);
      const answer = Promise.withResolvers<void>();
      await page.route(/\/v1\/kv\?/, (route) => answer.promise.then(() => route.continue()));
      await page.goto(`${url}/#/keys`);
      const section = page.getByRole("region", { name: "Keys", exact: true });
      assert.match(await section.innerText(), /Asking the node/);
      answer.resolve();
      await page.getByText("There are no keys yet.").waitFor();
      await page.context().close();
    });

    await context.test("the keyboard alone creates and deletes a key", async () => {
      const { page } = await open(`${url}/#/keys`);
      await tabTo(page, "New key");
      await page.keyboard.press("Enter");
      await page.getByRole("textbox", { name: "Key", exact: true }).focus();
      await page.keyboard.type("typed");
      await page.keyboard.press("Tab");
      await page.keyboard.type("by hand");
      await tabTo(page, "Save");
      await page.keyboard.press("Enter");
      await page.getByText("Saved.").waitFor();
      assert.equal(await (await fetch(`${url}/v1/kv/typed`)).text(), "by hand");
      await tabTo(page, "Delete");
      await page.keyboard.press("Enter");
      await page.getByText("This cannot be undone.").waitFor();
      await page.keyboard.press("Tab");
      await page.keyboard.press("Enter");
      await page.getByText("There are no keys yet.").waitFor();
      assert.equal((await fetch(`${url}/v1/kv/typed`)).status, 404);
      await page.context().close();
    });

    await context.test(
      "of two tabs that edit a key, the second one sees the conflict",
      async () => {
        await fetch(`${url}/v1/kv/shared`, { method: "PUT", body: "first" });
        const tabs = await Promise.all([open(`${url}/#/keys`), open(`${urls[1]}/#/keys`)]);
        for (const { page } of tabs) {
          await page.getByRole("link", { name: "shared" }).click();
          await page.getByRole("button", { name: "Edit" }).click();
        }
        const [winner, loser] = tabs.map(({ page }) => page) as [Page, Page];
        await winner.getByLabel("Value").fill("of the winner");
        await winner.getByRole("button", { name: "Save" }).click();
        await winner.getByText("Saved.").waitFor();
        await loser.getByLabel("Value").fill("of the loser");
        await loser.getByRole("button", { name: "Save" }).click();
        await loser.locator(".theirs", { hasText: "of the winner" }).waitFor();
        assert.equal(await (await fetch(`${url}/v1/kv/shared`)).text(), "of the winner");
        await loser.getByRole("button", { name: "Replace the other change" }).click();
        await loser.getByText("Saved.").waitFor();
        assert.equal(await (await fetch(`${url}/v1/kv/shared`)).text(), "of the loser");
        await Promise.all(tabs.map(({ page }) => page.context().close()));
      },
    );

    await context.test("a large file goes in and comes out, and is not shown", async () => {
      const { page, complaints } = await open(`${url}/#/keys`);
      const buffer = Buffer.alloc(2 * 2 ** 20, "some text ");
      await page.getByRole("button", { name: "New key" }).click();
      await page.getByRole("textbox", { name: "Key", exact: true }).fill("files/notes.txt");
      await page
        .getByLabel("Or a file")
        .setInputFiles({ name: "a", mimeType: "text/plain", buffer });
      await page.getByRole("button", { name: "Save" }).click();
      await page.getByText(hash("sha256", buffer)).waitFor();
      assert.ok(await page.getByRole("button", { name: "Edit" }).isDisabled());
      const saving = page.waitForEvent("download");
      await page.getByRole("button", { name: "Download" }).click();
      assert.equal((await saving).suggestedFilename(), "notes.txt");
      assert.ok(readFileSync(await (await saving).path()).equals(buffer));
      assert.deepEqual([complaints, await violationsOf(page)], [[], []]);
      await page.context().close();
    });

    await context.test("a killed node is shown as down, and its shards get leaders", (kill) =>
      watchKill(kill, cluster, url, "n3"),
    );
  });

  test("a cluster of 64 shards and five processes", notInGate, async (context) => {
    const { cluster, urls } = await startCluster(context, { nodes: 5, shards: 64 });
    const [url = ""] = urls;
    for (const width of [1300, 375]) {
      const { page } = await open(url, { width });
      await page.locator(".ring g").first().waitFor({ state: "attached" });
      await page.locator(".card.good").nth(4).waitFor();
      assert.equal(await page.locator(".ring g").count(), 64);
      assert.equal(await page.locator(".card.good").count(), 5);
      assert.equal(await hiddenWidthOf(page), 0, `the page fits into ${width} pixels`);
      await page.context().close();
    }
    const { id } = busiestLeader(await clusterSeenBy(url));
    const watching = cluster.nodes.find((node) => node.id !== id)?.url ?? "";
    await watchKill(context, cluster, watching, id);
  });

  /** Kills a node, and measures the time until the page of another node shows the failure. */
  async function watchKill(
    context: TestContext,
    cluster: LocalCluster,
    url: string,
    id: string,
  ): Promise<void> {
    const { page, complaints } = await open(url);
    const { shards } = await clusterSeenBy(url);
    // Only shards with a leader are in this finding. Among five nodes, shard 0 has five replicas.
    const held = shards
      .filter(({ voters }) => voters.length === 3 && voters.includes(id))
      .map(({ shard }) => shard);
    const meta = cluster.nodes.length === 5 ? "; 4 of 5 for shard 0" : "";
    const names =
      held.length > 9
        ? `shards ${held.slice(0, 8).join(", ")} and ${held.length - 8} more`
        : `shards ${held.join(", ")}`;
    const killedMs = performance.now();
    const expect = async (what: string, text: string): Promise<void> => {
      await page.getByText(text).first().waitFor();
      const tookMs = Math.round(performance.now() - killedMs);
      context.diagnostic(`the page shows ${what} after ${tookMs} ms`);
    };
    await cluster.kill(id);
    await expect(`that ${id} is lost`, `lost ${id}: its process has ended`);
    await page.locator(".card.bad", { hasText: id }).waitFor();
    await expect("new leaders of all shards", `2 of 3 for ${names}${meta}.`);
    assert.deepEqual(complaints, []);
    await page.context().close();
  }
});
