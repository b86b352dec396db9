import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import type { Page } from "playwright-core";
import type { ClusterBody } from "../../cluster/health/cluster-body.ts";
import { hiddenWidthOf, needsBrowser, useBrowser, violationsOf } from "../support/browser.ts";
import { startCluster } from "../support/cluster.ts";
import { until } from "../support/eventually.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { writersOf } from "../support/writers.ts";

const actions = /^(Drain|Remove)$/;
const figure = (page: Page, name: string, hasText: string | RegExp) =>
  page.locator(".figures div", { hasText: name }).locator("dd", { hasText });
const verdict = (page: Page, hasText: string | RegExp) => page.locator(".verdict", { hasText });

/** Asserts that the page is accessible and fits, wide and narrow, in light and dark. */
async function checkLooks(page: Page, name: string): Promise<void> {
  for (const [width, colorScheme] of [
    [390, "dark"],
    [1280, "light"],
  ] as const) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    assert.deepEqual(await violationsOf(page), [], `${name} at ${width} pixels`);
    assert.equal(await hiddenWidthOf(page), 0, `${name} fits into ${width} pixels`);
    const table = `document.querySelector(".shards .scroll")`;
    const cut = await page.evaluate(`${table}.scrollWidth - ${table}.clientWidth`);
    assert.equal(cut, 0, `${name}: the shards fit into ${width} pixels`);
  }
}

/** Returns the paths of the requests that a page sends within some seconds. */
async function requestsOf(page: Page, seconds: number): Promise<readonly string[]> {
  const paths: string[] = [];
  page.on("request", (request) => paths.push(new URL(request.url()).pathname));
  await delay(1000 * seconds);
  return [...paths];
}

/** Returns the latest value of each line in the charts of the whole cluster. */
function latestValuesOf(page: Page): Promise<Record<string, number | null>> {
  const charts = `[...document.querySelectorAll('[aria-labelledby="charts-title"] live-chart')]`;
  const lines = `${charts}.flatMap((chart) => chart.data.lines)`;
  return page.evaluate(`Object.fromEntries(${lines}.map((l) => [l.label, l.values.at(-2)]))`);
}

describe("the view of the cluster", needsBrowser, () => {
  const open = useBrowser();

  test("says what is true while one node after another dies", async (context) => {
    const target = join(await temporaryDirectory(context), "backups");
    const flags = [`--backup-target=${target}`, "--backup-continuous"];
    const { cluster, urls } = await startCluster(context, { zones: ["a", "b", "c"], flags });
    const [url = ""] = urls;
    const put = (key: string, body: string | Buffer) =>
      fetch(`${url}/v1/kv/${key}`, { method: "PUT", body });
    await Promise.all(Array.from({ length: 40 }, (_, at) => put(`small/${at}`, "v")));
    await put("medium", Buffer.alloc(2 ** 19));
    await put("large", Buffer.alloc(3 * 2 ** 20));
    const { page, complaints } = await open(url);

    await context.test("keys and bytes are counted, and follow changes", async () => {
      await figure(page, "Keys", /^42$/).waitFor();
      await figure(page, "Data", "3.5 MiB").waitFor();
      await fetch(`${url}/v1/kv/medium`, { method: "DELETE" });
      await figure(page, "Keys", /^41$/).waitFor();
      await figure(page, "Data", "3.0 MiB").waitFor();
      assert.match(await page.locator(".shards .total").innerText(), /8 shards\s+41\s+3.0 MiB/);
      const shards = [1, 2, 3, 4, 5, 6, 7, 8].map((shard) => ({
        shard,
        key_count: 1,
        size_bytes: 1,
        is_estimate: shard === 1,
      }));
      await page.route("**/v1/cluster/sizes", (route) => route.fulfill({ json: { shards } }));
      await figure(page, "Keys", "≈ 8").waitFor();
      await page.unrouteAll();
    });

    await context.test("nodes show release and zone, and continuous backup counts", async () => {
      const card = page.locator(".card", { hasText: "n2" });
      assert.match(await card.innerText(), /release\s+\d\S+\s+zone\s+b\s+machine\s+n2/);
      await figure(page, "Last backup", /^continuous backup$/).waitFor();
      assert.equal(await page.getByRole("button", { name: actions }).count(), 3);
      await checkLooks(page, "healthy");
      assert.deepEqual(complaints, []);
    });

    await context.test("a drain says first that the replicas have no other place", async () => {
      await page.getByRole("button", { name: "Drain" }).first().click();
      await page.getByRole("dialog").getByText("cannot finish now").waitFor();
      await page.getByRole("button", { name: "Cancel" }).click();
    });

    await context.test("another view asks for little, and not for loads or sizes", async () => {
      await page.goto(`${url}/#/requests`);
      const paths = (await requestsOf(page, 5)).filter((path) => !path.includes("debug"));
      assert.ok(paths.length <= 6, paths.join());
      assert.ok(!paths.some((path) => /nodes$|sizes|jobs|backups/.test(path)), paths.join());
      await page.goto(`${url}/#/`);
    });

    await context.test("a reader sees machines as text, and no forbidden figure", async () => {
      const { page: other } = await open(url);
      const machine = "<img src=x>";
      const grants = [{ prefix: "", permissions: ["read"] }];
      const json = { is_on: true, user: "ann", roles: [], grants };
      await other.route("**/v1/access", (route) => route.fulfill({ json }));
      await other.route("**/v1/cluster", async (route) => {
        const body = (await (await route.fetch()).json()) as ClusterBody;
        const nodes = body.nodes.map((node, at) => (at < 2 ? { ...node, machine } : node));
        await route.fulfill({ json: { ...body, nodes } });
      });
      await other.reload();
      await other.getByText("are for users with the permission").waitFor();
      const group = other.getByRole("group", { name: `Machine ${machine}` });
      assert.equal(await group.locator(".card").count(), 2);
      assert.equal(await other.getByRole("button", { name: actions }).count(), 0);
      const paths = await requestsOf(other, 2);
      assert.deepEqual(
        paths.filter((path) => !/cluster(\/tokens)?$/.test(path)),
        [],
      );
      await checkLooks(other, "reader");
      await other.unrouteAll({ behavior: "wait" });
      await other.context().close();
    });

    await context.test("with one node dead, all keys work", async () => {
      await cluster.kill("n3");
      await verdict(page, /All keys work\.\s+n3 is down\./).waitFor();
      await page.locator("[data-code=replicas_missing]").waitFor();
      await figure(page, "Shards working", "8 of 8").waitFor();
      assert.equal(await page.locator(".shards .chip.bad", { hasText: "n3 down" }).count(), 9);
      assert.equal(await page.locator(".arc.away").count(), 8);
      assert.doesNotMatch(await page.locator("main").innerText(), /\b9 shards/);
      await checkLooks(page, "one dead");
    });

    await context.test("with two nodes dead, nothing is offered", async () => {
      await cluster.kill("n2");
      await verdict(
        page,
        /No key can be read or written through n1\.\s+n2 and n3 are down/,
      ).waitFor();
      const finding = page.locator("[data-code=majority_lost]");
      await finding.getByText("The cluster map and keys of shards 1, 2,").waitFor();
      await figure(page, "Last backup", "continuous backup waits").waitFor();
      assert.equal(await page.locator(".shards .chip.bad").count(), 18);
      assert.equal(await page.locator(".shards .badge", { hasText: "no majority" }).count(), 9);
      assert.equal(await page.locator(".arc.away").count(), 16);
      assert.equal(await page.locator(".arc.leaderless").count(), 8);
      assert.equal(await page.getByRole("button", { name: actions }).count(), 0);
      assert.equal(await page.locator(".shards select").count(), 0);
      await checkLooks(page, "two dead");
    });

    await context.test("refused writes are failures, and neither writes nor quick", async () => {
      const timed = async () =>
        (await (await fetch(`${url}/metrics`)).text()).match(/^.*latency_seconds_count.*PUT.*/m);
      const timedBefore = await timed();
      await using writers = writersOf(["refused"], [url]);
      await figure(page, "Requests per second", /^served, and [\d,.]+ failed$/).waitFor();
      const failedIn = async () => (await latestValuesOf(page))["failed"] ?? 0;
      await until("the chart has failures", async () => (await failedIn()) > 1);
      const { writes, median } = await latestValuesOf(page);
      assert.deepEqual([writes, median, writers.count], [0, null, 0]);
      assert.equal(await figure(page, "Requests per second", /^0$/).getAttribute("class"), "bad");
      assert.equal((await timed())?.[0], timedBefore?.[0] ?? "a count");
      const { nodes } = await (await fetch(`${url}/v1/nodes/history`)).json();
      assert.ok(nodes[0].intervals.some((each) => each.failed.latency_buckets.at(-1) > 0));
      await checkLooks(page, "failing");
    });

    await context.test("without its own node, the page claims nothing", async () => {
      await cluster.kill("n1");
      await verdict(page, "n1 does not answer.").waitFor();
      assert.equal(await page.locator(".figures .good, .card.good, .badge.good").count(), 0);
      assert.doesNotMatch(await page.locator(".figures").innerText(), /\d/);
      await checkLooks(page, "lost");
    });
  });
});
