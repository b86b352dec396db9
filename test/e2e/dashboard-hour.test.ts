import assert from "node:assert/strict";
import { describe, test } from "node:test";
import type { Page } from "playwright-core";
import { startShell } from "../client/input/shell.ts";
import { hiddenWidthOf, needsBrowser, useBrowser, violationsOf } from "../support/browser.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { freePorts } from "../../scripts/lib/free-ports.ts";

/** Returns the lines of the chart in a section. */
function linesOf(page: Page, section: string): Promise<Record<string, (number | null)[]>> {
  const chart = `document.querySelector('[aria-labelledby="${section}"] live-chart')`;
  return page.evaluate(`Object.fromEntries(${chart}.data.lines.map((l) => [l.label, l.values]))`);
}

/** Returns an answer of GET /v1/nodes/history. n2 is 20 minutes old, and n3 does not answer. */
function madeUpHour() {
  const work = (count: number) => ({
    latency_buckets: [0, 0.2, 0.7, 0.9, 0.98, ...Array(9).fill(1)].map((share) => share * count),
  });
  const intervals = (length: number) =>
    Array.from({ length }, (_, at) => ({
      age_ms: 10_000 * (length - at - 1),
      duration_ms: 10_000,
      reads: work(3000),
      writes: work(1000),
      failed: work(0),
    }));
  const nodes = [intervals(360), intervals(120), null];
  return {
    at: new Date().toISOString(),
    nodes: nodes.map((each, at) => ({ node_id: `n${at + 1}`, intervals: each })),
  };
}

describe("the dashboard's charts, events and slow requests", needsBrowser, () => {
  const open = useBrowser();

  test("a cluster of three processes", async (context) => {
    const port = await freePorts(3);
    const options = { shards: 3, flags: ["--slow-request-ms=5"], etcdBasePorts: { default: port } };
    const { cluster, urls } = await startCluster(context, options);
    const [url = "", otherUrl = ""] = urls;
    const { run } = await startShell(context, otherUrl);
    const prefix = "<img src=x>/";
    const keys = `seq 400 | sed 's|.*|{"key":"${prefix}&","value":""}|'`;
    const prepared = await run(`${keys} | flotilla import - && flotilla backup saved`);
    assert.equal(prepared.code, 0, prepared.stderr);
    const { page, complaints } = await open(url);
    const load = page.getByRole("region", { name: "Load", exact: true });
    const events = page.getByRole("list", { name: "Events" });

    await context.test("the charts open with the writes from before the page", async () => {
      // On a busy machine, the nodes may start several steps of the short chart apart.
      await load.getByText(/Figures begin at|The totals lack/).waitFor();
      await load.getByRole("button", { name: "5 minutes", pressed: true }).waitFor();
      await load.getByRole("button", { name: "1 hour" }).click();
      await load.getByRole("button", { name: "1 hour", pressed: true }).waitFor();
      await load.getByText(/Figures begin at/).waitFor();
      const { writes = [] } = await linesOf(page, "charts-title");
      assert.ok(writes.some((value) => value !== null && value > 0));
      assert.deepEqual(new Set(writes.slice(0, 150)), new Set([null]), "no zeros before the start");
    });

    await context.test("a deletion and a restore through another node are events", async () => {
      const deleted = await run(`flotilla del --prefix '${prefix}'`);
      assert.equal(deleted.code, 0, deleted.stderr);
      await events.getByText(`has deleted 400 keys with the prefix "${prefix}"`).waitFor();
      const restored = await run(`flotilla restore saved --prefix '${prefix}'`);
      assert.equal(restored.code, 0, restored.stderr);
      await events.getByText(`has written 400 keys with the prefix "${prefix}"`).waitFor();
      assert.equal(await events.locator("img").count(), 0);
    });

    await context.test("the deletion of a range in a namespace is an event", async () => {
      const post = async (method: string, body: object) => {
        const target = `http://127.0.0.1:${port + 1}/v3/kv/${method}`;
        const answer = await fetch(target, { method: "POST", body: JSON.stringify(body) });
        assert.equal(answer.status, 200, await answer.text());
      };
      for (const key of ["a", "b", "c"]) {
        await post("put", { key: btoa(key) });
      }
      await post("deleterange", { key: btoa("a"), range_end: btoa("z") });
      await events.getByText("3 keys of the namespace default were deleted by range").waitFor();
    });

    await context.test("events with one cause are shown as one", async () => {
      const deletion = (count: number) => ({
        kind: "prefix_deleted",
        detail: "any sentence",
        ...{ user: "ann", prefix: "7 keys", deleted_keys: count, at_least: count > 200 },
      });
      const leader = (shard: number) => ({ kind: "leader_changed", detail: "", shard });
      const at = new Date().toISOString();
      const body = [deletion(150), deletion(250), leader(0), leader(1), leader(2)]
        .map((event, id) => `id: ${id}\ndata: ${JSON.stringify({ ...event, at })}\n\n`)
        .join("");
      await page.route("**/v1/events?*", (route) => route.fulfill({ body }));
      await page.reload();
      await events
        .getByText('ann has deleted at least 400 keys with the prefix "7 keys"')
        .waitFor();
      await events.getByText("2 shards and the cluster map have new leaders").waitFor();
      await page.unrouteAll();
    });

    await context.test("slow requests are accessible, and fit on a phone", async () => {
      const phone = await open(`${otherUrl}/#/requests`, { width: 390, colorScheme: "dark" });
      // On a busy machine, the page's own requests would push the write out of the list.
      const json = await eventually("a slow write", limits.settleMs, async () => {
        await fetch(`${otherUrl}/v1/kv/slow`, { method: "PUT", body: "x".repeat(1 << 20) });
        const slow = await (await fetch(`${otherUrl}/v1/debug/slow`)).json();
        return slow.requests.slice(0, 20).some((it) => it.stages_ms.raft ?? it.stages_ms.forward)
          ? slow
          : null;
      });
      await phone.page.route("**/v1/debug/slow", (route) => route.fulfill({ json }));
      await phone.page.locator("details:has(progress) summary").first().click();
      await phone.page.locator("[open] .stages progress").first().waitFor();
      assert.deepEqual(await violationsOf(phone.page), []);
      assert.equal(await hiddenWidthOf(phone.page), 0);
      await phone.page.context().close();
    });

    await context.test("a dead node is a gap, while the charts continue", async () => {
      await load.getByRole("button", { name: "5 minutes" }).press("Enter");
      await load.getByRole("button", { name: "5 minutes", pressed: true }).waitFor();
      await cluster.kill("n3");
      await load.getByText("The totals lack n3").waitFor();
      const { n1 = [], n3 = [] } = await linesOf(page, "node-chart-title");
      assert.equal(n3.at(-2), null);
      assert.ok(n1.slice(-3).some((value) => value !== null));
      assert.ok(
        n3.some((value) => value !== null),
        "the page keeps what it has seen",
      );
      assert.deepEqual(await violationsOf(page), []);
      assert.deepEqual(complaints, []);
    });

    await context.test("the totals add the nodes that have figures", async () => {
      await page.route("**/v1/nodes/history", (route) => route.fulfill({ json: madeUpHour() }));
      await page.setViewportSize({ width: 390, height: 900 });
      await page.reload();
      await load.getByText("The totals lack n2 and n3").waitFor();
      const { reads = [] } = await linesOf(page, "charts-title");
      assert.deepEqual(
        [reads[10], reads[150]].map((rate) => rate?.toFixed()),
        ["300", "600"],
      );
      assert.equal(await hiddenWidthOf(page), 0);
    });

    await context.test("without the route, the charts begin with the page", async () => {
      await page.route("**/v1/nodes/history", (route) => route.fulfill({ status: 404, json: {} }));
      await page.reload();
      await load.getByText("the charts begin when this page was opened").waitFor();
      await load.getByRole("img", { name: /reads: up to/ }).waitFor();
    });

    await context.test(
      "a user who may only read asks for neither history nor slow requests",
      async () => {
        const grants = [{ prefix: "", permissions: ["read"] }];
        const json = { is_on: true, user: "ann", roles: [], grants };
        await page.route("**/v1/access", (route) => route.fulfill({ json }));
        await page.reload();
        const asked: string[] = [];
        page.on("request", (request) => asked.push(request.url()));
        await page.locator(".ring").waitFor();
        await page.goto(`${url}/#/requests`);
        await page
          .getByText(/permission “metrics”/)
          .first()
          .waitFor();
        await page.waitForRequest("**/v1/access");
        assert.deepEqual(
          asked.filter((each) => /v1\/(nodes\/history|debug)/.test(each)),
          [],
        );
      },
    );
  });
});
