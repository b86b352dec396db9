// `npm run screenshots`: takes the pictures of the dashboard in README.md, just after the leader of
// most shards was killed under load. Needs Debian's package chromium.
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { chromium, type Page } from "playwright-core";
import { LocalCluster } from "../lib/local-cluster.ts";
import { root } from "./generated-files.ts";

const clients = 8;
const beforeMs = 25_000;
const afterMs = 8000;
const folder = fileURLToPath(new URL("docs/images/", root));

const data = mkdtempSync(join(tmpdir(), "flotilla-screenshots-"));
const cluster = new LocalCluster({
  nodes: 3,
  shards: 8,
  replicationFactor: 3,
  basePort: 8081,
  peerBasePort: 7081,
  dataDirectory: data,
  fresh: true,
});
await cluster.start();
try {
  await cluster.ready(30_000);
  await takePictures();
} finally {
  await cluster.stopAll();
  rmSync(data, { recursive: true, force: true });
}

async function takePictures(): Promise<void> {
  const browser = await chromium.launch({
    executablePath: "/usr/bin/chromium",
    args: ["--no-sandbox"],
  });
  const page = await browser.newPage({ viewport: { width: 1280, height: 1120 } });
  const leader = await leaderOf("demo", cluster.nodes[0]?.url ?? "");
  const urls = cluster.nodes.filter(({ id }) => id !== leader).map(({ url }) => url);
  await page.goto(urls[0] ?? "");
  const isOver = new AbortController();
  const load = Array.from({ length: clients }, (_, client) =>
    use(urls[client % urls.length] ?? "", client, isOver.signal),
  );
  await delay(beforeMs);
  await cluster.kill(leader);
  await delay(afterMs);
  mkdirSync(folder, { recursive: true });
  await take(page, "light");
  await take(page, "dark");
  isOver.abort();
  await Promise.all(load);
  await browser.close();
}

/**
 * Returns the node that leads the shard of a key. This node usually leads most of the other shards,
 * too.
 */
async function leaderOf(key: string, url: string): Promise<string> {
  const answer = await fetch(`${url}/v1/cluster/ring/${key}`);
  return ((await answer.json()) as { leader: string }).leader;
}

async function take(page: Page, colorScheme: "light" | "dark"): Promise<void> {
  await page.emulateMedia({ colorScheme });
  await page.screenshot({ path: `${folder}dashboard-${colorScheme}.png` });
}

/** Reads and writes keys through one node until `signal` is aborted. */
async function use(url: string, client: number, signal: AbortSignal): Promise<void> {
  for (let count = 0; !signal.aborted; count += 1) {
    const key = `${url}/v1/kv/demo/${client}/${count % 500}`;
    await fetch(key, { method: "PUT", body: String(count) });
    await (await fetch(key)).text();
    await delay(20 + 10 * Math.sin(count / 40));
  }
}
