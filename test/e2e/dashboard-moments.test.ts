import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { cp, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test, type TestContext } from "node:test";
import { promisify } from "node:util";
import type { Page } from "playwright-core";
import type { Inventory } from "../../storage/backup/archive/inventory.ts";
import { hiddenWidthOf, needsBrowser, useBrowser, violationsOf } from "../support/browser.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { root } from "../tiers.ts";

const oneNode = { nodes: 1, shards: 2, replicationFactor: 1 };
const hostile = `-<img src=x onerror=alert(1)> '"$(exit 7)\`exit 7\` +&#%\u001b\u202e/`;
const shownHostile = hostile.replace("\u001b\u202e", "\\u001b\\u202e");

/** Starts a node with access control and, if wanted, with encrypted continuous backup. */
async function startNode(context: TestContext, { hasBackup = false } = {}) {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-moments-"));
  const token = randomBytes(32).toString("base64url");
  await writeFile(join(folder, "token"), token);
  await writeFile(join(folder, "key"), randomBytes(32).toString("hex"));
  const backup = [`--backup-target=${folder}/Ann's backups`, `--backup-key-file=${folder}/key`];
  backup.push("--backup-continuous", "--backup-segment-interval=500ms");
  const flags = [`--bootstrap-token-file=${folder}/token`, ...(hasBackup ? backup : [])];
  const started = await startCluster(context, { ...oneNode, flags });
  context.after(() => rm(folder, { recursive: true, force: true }));
  const [url = ""] = started.urls;
  const send = (method: string, path: string, body?: string | object): Promise<Response> => {
    const type = typeof body === "object" ? "application/json" : "text/plain";
    const headers = { authorization: `Bearer ${token}`, ...(body && { "content-type": type }) };
    const text = typeof body === "object" ? JSON.stringify(body) : body;
    return fetch(`${url}${path}`, { method, headers, body: text ?? null });
  };
  const call = async <T>(method: string, path: string, body?: string | object): Promise<T> => {
    const answer = await send(method, path, body);
    assert.ok(answer.ok, `${method} ${path}: ${await answer.clone().text()}`);
    return (await answer.json()) as T;
  };
  /** Runs a line in a POSIX shell, and rejects unless it succeeds. */
  const shell = async (line: string): Promise<string> => {
    const program = `flotilla() { "$NODE" "$ROOT/client/cli/flotilla.mjs" "$@"; }`;
    const env = { NODE: process.execPath, ROOT: root, HOME: folder, TZ: "Asia/Tokyo" };
    const { stdout, stderr } = await promisify(execFile)("/bin/sh", ["-c", `${program}\n${line}`], {
      env: { ...env, FLOTILLA_TIMEOUT: `${limits.settleMs}ms` },
    });
    return stdout + stderr;
  };
  return { ...started, url, token, keyFile: join(folder, "key"), send, call, shell };
}

type Node = Awaited<ReturnType<typeof startNode>>;

function keyPath(key: string, route = "kv"): string {
  return `/v1/${route}?key64=${Buffer.from(key).toString("base64url")}`;
}

/** Waits until the present state is in the target. Returns a moment that has this state. */
async function archived({ call }: Node): Promise<string> {
  return eventually("a period with the present", limits.settleMs, async () => {
    const at = new Date(Date.now() + 5).toISOString();
    const periods = await eventually("a later moment", limits.settleMs, async () => {
      const { periods = [] } =
        (await call<Inventory>("GET", "/v1/backups/stored")).continuous ?? {};
      return periods.some(({ until }) => until > at) ? periods : null;
    });
    return periods.some(({ from, until }) => from <= at && at < until) ? at : null;
  });
}

/** Returns the command that the page offers for a moment, through the clipboard. */
async function copied(page: Page, label: string, part: string): Promise<string> {
  const box = page.getByRole("group", { name: label, exact: true }).filter({ hasText: part });
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await box.getByRole("button", { name: "Copy" }).click();
  await box.getByRole("button", { name: "Copied" }).waitFor();
  return page.evaluate<string>("navigator.clipboard.readText()");
}

async function nameFiles(page: Page): Promise<void> {
  await page.getByLabel("File with the backup key").fill("~/key");
  await page.getByLabel("File with an admin's token").fill("~/token");
}

async function assertFitsAndIsAccessible(page: Page, name: string): Promise<void> {
  for (const [width, colorScheme] of [
    [390, "dark"],
    [1280, "light"],
  ] as const) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    assert.deepEqual(
      [await violationsOf(page), await hiddenWidthOf(page)],
      [[], 0],
      `${name}, ${width}`,
    );
  }
}

function cellsOf(page: Page, table: string, row: string): Promise<string[]> {
  const rows = page.getByRole("table", { name: table, exact: true }).locator("tbody tr");
  const cells = rows.filter({ hasText: row }).first().locator("th, td");
  return cells
    .first()
    .waitFor()
    .then(() => cells.allInnerTexts())
    .then((texts) => texts.map((text) => text.replace(/\s+/g, " ").trim()));
}

describe("the dashboard's backups, locks, queues and users", needsBrowser, () => {
  const open = useBrowser();

  test("With continuous backup,", async (context) => {
    const node = await startNode(context, { hasBackup: true });
    const { url, token, call, send, shell, cluster, directory } = node;
    const key = keyPath(`${hostile}1`);
    const value = async () => (await send("GET", key)).text();
    const openBackups = async () => {
      const opened = await open(`${url}/#/backups`, { token });
      await nameFiles(opened.page);
      return opened;
    };
    await call("PUT", "/v1/namespaces/shop", {});
    await call("PUT", key, "first");
    const first = await archived(node);
    await call("PUT", key, "second");

    await context.test("the commands for a typed time run in a shell as they are", async () => {
      const { page, complaints } = await openBackups();
      await page.getByLabel("Moment", { exact: true }).fill(first);
      assert.match(await shell(await copied(page, "Dry run", first)), /Would restore 0 .* 1 skip/);
      await page.getByLabel("Undo all changes of a prefix").check();
      await page.getByText("Enter a prefix to get the command.").waitFor();
      await page.getByRole("textbox", { name: "Prefix" }).fill(hostile);
      assert.match(await shell(await copied(page, "Dry run", "--exact")), /1 would change/);
      assert.equal(await value(), "second");
      const command = await copied(page, "Restore", "--exact");
      assert.ok(!command.includes(token) && !/\p{Cc}/u.test(command), command);
      await shell(command);
      assert.equal(await value(), "first");
      await page.getByLabel("Restore a namespace").check();
      await page.getByRole("textbox", { name: "Namespace" }).fill("shop");
      await shell(await copied(page, "Restore", "--as=shop-before"));
      assert.deepEqual(complaints, []);
      await page.context().close();
    });

    await context.test("a click into a gap offers the nearest moments, which restore", async () => {
      // The restore of the namespace has ended the chain.
      await eventually("a second period", limits.settleMs, async () => {
        const { continuous } = await call<Inventory>("GET", "/v1/backups/stored");
        return continuous?.periods[1] ?? null;
      });
      const { page } = await openBackups();
      const { periods = [] } =
        (await call<Inventory>("GET", "/v1/backups/stored")).continuous ?? {};
      const borders = { earlier: periods[0]?.until, later: periods[1]?.from };
      for (const [side, at = "none"] of Object.entries(borders)) {
        await page.locator("rect.gap").first().click();
        await page.getByText("lies in a gap, and cannot be restored").waitFor();
        assert.equal(await page.locator(".command-box").count(), 0);
        await page.getByRole("button", { name: `Nearest ${side}` }).click();
        assert.match(await shell(await copied(page, "Dry run", at)), /Would restore/);
      }
      await page.getByRole("slider").press("Home");
      assert.match(await shell(await copied(page, "Dry run", periods[0]?.from ?? "none")), /Would/);
      await page.getByRole("slider").press("PageUp");
      await page.getByRole("group", { name: "Dry run" }).getByText(`${borders.earlier}`).waitFor();
      await page.context().close();
    });

    await context.test("each branch has a row, whose command restores that branch", async () => {
      await cluster.stop("n1");
      await cp(directory, `${directory}-copy`, { recursive: true });
      context.after(() => rm(`${directory}-copy`, { recursive: true, force: true }));
      await cluster.restart("n1").then(() => cluster.ready(limits.settleMs));
      await call("PUT", key, "of the old branch");
      const old = await archived(node);
      await cluster.stop("n1");
      await rm(directory, { recursive: true });
      await cp(`${directory}-copy`, directory, { recursive: true });
      await cluster.restart("n1").then(() => cluster.ready(limits.settleMs));
      await archived(node);
      const { page, complaints } = await openBackups();
      assert.equal(await page.getByRole("slider").count(), 2);
      await page.getByLabel("Moment", { exact: true }).fill(old);
      await page.getByRole("button", { name: "The same time in the branch" }).click();
      await page.getByText("the keys of another cluster or branch").waitFor();
      await page.getByLabel("Undo all changes of a prefix").check();
      await page.getByRole("textbox", { name: "Prefix" }).fill(hostile);
      await shell(await copied(page, "Restore", "--exact"));
      assert.equal(await value(), "of the old branch");
      await assertFitsAndIsAccessible(page, "branches");
      assert.doesNotMatch(await page.locator("main").innerText(), /\bTARGET\b|newest with data/);

      const empty = await startNode(context);
      await page.getByRole("button", { name: "Choose the backup of" }).first().click();
      await page.getByLabel("Fill a new cluster").check();
      await page.getByLabel("Address of the new cluster").fill(empty.url);
      const whole = await copied(page, "Dry run", empty.url);
      assert.match(
        await empty.shell(whole.replace('"$HOME"/key', node.keyFile)),
        /can be restored, with 1 key/,
      );
      assert.deepEqual(complaints, []);
      await page.context().close();
    });
  });

  test("Without a target and access control,", async (context) => {
    const [url = ""] = (await startCluster(context, oneNode)).urls;

    await context.test("the views say how to get them", async () => {
      const { page, complaints } = await open(`${url}/#/backups`);
      await page.getByText("FLOTILLA_BACKUP_CONTINUOUS=true").waitFor();
      await assertFitsAndIsAccessible(page, "no backups");
      await page.goto(`${url}/#/access`);
      await page.getByText("Access control is off").waitFor();
      await page.goto(`${url}/#/locks`);
      await page.getByText("Nobody holds a lock").waitFor();
      await assertFitsAndIsAccessible(page, "no locks");
      assert.deepEqual(complaints, []);
      await page.context().close();
    });

    await context.test("a week has an axis in local time", async () => {
      const { page, complaints } = await open(url);
      const session = await page.context().newCDPSession(page);
      await session.send("Emulation.setTimezoneOverride", { timezoneId: "Europe/Berlin" });
      await page.clock.setFixedTime("2026-10-28T10:00:00Z");
      const { cluster_id } = (await (await fetch(`${url}/v1/cluster`)).json()) as {
        cluster_id: string;
      };
      await page.route("**/v1/backups/stored", (route) =>
        route.fulfill({ json: weekOf(cluster_id) }),
      );
      await page.goto(`${url}/#/backups`);
      await page.getByText("start all nodes with").waitFor();
      await page.locator(".lane-axis").getByText("26 Oct").waitFor();
      assert.equal(await page.locator("circle.base").count(), 7);
      const field = page.getByLabel("Moment", { exact: true });
      await field.fill("2026-10-25 02:30");
      await page.getByText("The clocks showed this time twice.").waitFor();
      assert.equal(await page.locator(".command-box").count(), 0);
      await field.fill("2026-10-25 02:30 +01:00");
      await page.getByText("--at=2026-10-25T01:30:00.000Z").first().waitFor();
      await page.getByRole("slider").press("Shift+ArrowRight");
      assert.equal(
        await copied(page, "Restore", "01:30:01"),
        `flotilla restore s3://bucket/flotilla --at=2026-10-25T01:30:01.000Z --cluster=${cluster_id.slice(0, 12)} --prefix='' --on-conflict=skip --endpoints=${url}`,
      );
      await assertFitsAndIsAccessible(page, "a week");
      await field.fill("22h ago");
      await page.getByText("2026-10-27 13:00:00 lies in a gap").waitFor();
      await page.getByRole("button", { name: "Day", exact: true }).click();
      await page.locator(".lane-axis").getByText("12:00").waitFor();
      await assertFitsAndIsAccessible(page, "a gap");
      assert.deepEqual(complaints, []);
      await page.context().close();
    });

    await context.test("the moment is the newest one until a command is copied", async () => {
      const { page } = await open(url);
      const json = weekOf("5bac58ad5c76".repeat(2));
      await page.route("**/v1/backups/stored", (route) => route.fulfill({ json }));
      await page.clock.install({ time: "2026-10-28T10:00:00Z" });
      await page.goto(`${url}/#/backups`);
      const command = page.getByRole("group", { name: "Restore", exact: true });
      const store = async (until: string) => {
        const [from, cluster_id] = [until.replace(":30.", ":00."), "5bac58ad5c76".repeat(2)];
        json.continuous.periods.push({ cluster_id, history: cluster_id, from, until });
        await page.clock.fastForward(20_000);
        const { length } = json.continuous.periods;
        await page
          .locator("details tbody tr")
          .nth(2 * length - 2)
          .waitFor({ state: "attached" });
      };
      await command.getByText("09:59:55.204Z").waitFor();
      await store("2026-10-28T10:01:30.000Z");
      assert.match(await command.innerText(), /10:01:30/);
      await copied(page, "Dry run", "10:01:30");
      await store("2026-10-28T10:02:30.000Z");
      assert.match(await command.innerText(), /10:01:30/);
      await page.context().close();
    });

    await context.test("without continuous backup, a click chooses a full backup", async () => {
      const { page, complaints } = await open(url);
      const json = { ...weekOf("5bac58ad5c76".repeat(2)), continuous: undefined };
      await page.route("**/v1/backups/stored", (route) => route.fulfill({ json }));
      await page.clock.setFixedTime("2026-10-28T10:00:00Z");
      await page.goto(`${url}/#/backups`);
      await page.getByText("--backup-continuous").waitFor();
      await page.locator("circle.base").first().click();
      await page.getByText("the keys of another cluster").waitFor();
      assert.match(
        await copied(page, "Restore", "20261022T"),
        /^flotilla restore s3:\S+Z --prefix/,
      );
      await assertFitsAndIsAccessible(page, "only full backups");
      assert.deepEqual(complaints, []);
      await page.context().close();
    });

    await context.test("a target that cannot be read is not called empty", async () => {
      const { page } = await open(url);
      const json = { detail: "s3://bucket is slow" };
      await page.route("**/v1/backups/stored", (route) => route.fulfill({ status: 503, json }));
      await page.goto(`${url}/#/backups`);
      await page.getByText("Cannot read the backups: s3://bucket is slow.").waitFor();
      assert.doesNotMatch(await page.locator("main").innerText(), /no backup/);
      await page.context().close();
    });
  });

  test("With locks, queues and users,", async (context) => {
    const { url, token, call, send } = await startNode(context);
    for (let first = 0; first < 1100; first += 100) {
      const names = Array.from({ length: 100 }, (_, at) => `{mail}jobs/${first + at}`);
      const success = names.map((key) => ({ op: "put", key, value: "" }));
      await call("POST", "/v1/txn", { success });
    }
    await call("PUT", keyPath(`${hostile}1`), "job");
    await call("PUT", keyPath(`${hostile}2`), "job");
    await call("POST", `${keyPath("{mail}jobs/", "queues")}&ttl=1h&owner=mailer-1`);
    await call("PUT", `${keyPath("sms/later")}&delay=1h`, "job");
    await call("PUT", keyPath(`sms/${hostile}`), "job");
    const policy = "ttl=1h&attempts=1&failed=dead/";
    const job = await call<{ token: string }>("POST", `${keyPath("sms/", "queues")}&${policy}`);
    await call("PATCH", `${keyPath(`sms/${hostile}`, "queues")}&token=${job.token}`, {
      error: hostile,
    });
    await call("PUT", keyPath("sms/now"), "job");
    const lock = keyPath("cron/nightly", "locks");
    await call("POST", lock, { owner: hostile, ttl: "1h", value: "<b>host-7</b>" });
    for (const owner of ["second", "third"]) {
      await send("POST", `${lock}&wait=10ms&stay=1`, { owner, ttl: "1h" });
    }
    await call("PUT", "/v1/roles/reader", { grants: [{ prefix: hostile, permissions: ["read"] }] });
    await call("PUT", "/v1/users/ann", { roles: ["reader"] });
    await call("PUT", "/v1/users/ann/limit", { operations: 2000, bytes: 2 ** 20 });
    const reader = await call<{ token: string }>("POST", "/v1/users/ann/tokens", { ttl: "1h" });

    await context.test("holders, waiters and lengths cost few pages for each queue", async () => {
      const { page, complaints } = await open(url, { token });
      const limitsAsked: string[] = [];
      page.on("request", (request) =>
        limitsAsked.push(...(/\/v1\/kv\?.*mail.*limit=(\d+)/.exec(request.url())?.slice(1) ?? [])),
      );
      await page.goto(`${url}/#/locks`);
      const held = await cellsOf(page, "Locks", "cron/nightly");
      assert.deepEqual(held.slice(1, 3), [`${shownHostile} value: <b>host-7</b>`, "second third"]);
      const long = await cellsOf(page, "Queues", "mailer-1");
      assert.deepEqual(long.slice(0, 6), ["{mail}jobs/", "1,100", "1,099", "0", "1", "mailer-1"]);
      await page.getByLabel("Prefix of a queue").fill(hostile);
      await page.getByRole("button", { name: "Count", disabled: false }).press("Enter");
      await page.locator("td", { hasText: /^2$/ }).locator("strong").waitFor();
      assert.deepEqual((await cellsOf(page, "Queues", "onerror")).slice(0, 3), [
        shownHostile,
        "2",
        "2",
      ]);
      assert.deepEqual(limitsAsked, ["1", "1000"]);
      assert.equal(
        await page.getByRole("table", { name: "Queues" }).locator("tbody tr").count(),
        2,
      );
      await assertFitsAndIsAccessible(page, "locks");
      assert.deepEqual([complaints, await page.locator("main img").count()], [[], 0]);
      await page.context().close();
    });

    await context.test("dead letters show their attempts, and their error as text", async () => {
      const { page, complaints } = await open(`${url}/#/locks?queue=sms/&queue=dead/`, { token });
      assert.deepEqual(await cellsOf(page, "Failed jobs", "dead/"), [
        `dead/${shownHostile}`,
        "1",
        shownHostile,
      ]);
      await page.locator("tr", { hasText: "sms/" }).locator("strong").waitFor();
      assert.deepEqual((await cellsOf(page, "Queues", "sms/")).slice(1, 5), ["2", "1", "1", "0"]);
      assert.equal(await page.getByRole("table", { name: "Failed jobs" }).count(), 1);
      await assertFitsAndIsAccessible(page, "dead letters");
      assert.deepEqual([complaints, await page.locator("main img").count()], [[], 0]);
      await page.context().close();
    });

    await context.test("an administrator reads users and roles", async () => {
      await fetch(`${url}/v1/kv/none`, { headers: { authorization: `Bearer ${reader.token}` } });
      const { page, complaints } = await open(`${url}/#/access`, { token });
      assert.match(
        (await cellsOf(page, "Users", "ann")).join("|"),
        /^ann\|reader\|no\. \d+ expires .*\|none\|2.?000 operations\/s\s*1(\.0+)? MiB\/s$/s,
      );
      const role = ["reader", `read for the prefix ${shownHostile}`, "1"];
      assert.deepEqual(await cellsOf(page, "Roles", "reader"), role);
      assert.match((await cellsOf(page, "Usage", "ann")).join("|"), /^ann\|[\d.]+\/s\|.*\|0\/s$/);
      await assertFitsAndIsAccessible(page, "users");
      await page.getByLabel("Find a user or role").fill("nobody");
      await page.getByText("There are no such users.").waitFor();
      assert.deepEqual(complaints, []);
      await page.context().close();
    });

    await context.test("a token that may only read is told so, and is never refused", async () => {
      const queues = new URLSearchParams([
        ["queue", hostile],
        ["queue", "{mail}jobs/"],
      ]);
      const { page, complaints } = await open(`${url}/#/locks?${queues}`, { token: reader.token });
      await page.getByText("This token may not see locks.").waitFor();
      await page.getByText("This token may not read these keys.").waitFor();
      assert.equal((await cellsOf(page, "Queues", "needs the permission"))[1], "2");
      await assertFitsAndIsAccessible(page, "a reader");
      await page.goto(`${url}/#/backups`);
      await page.getByText("This token may not see backups.").waitFor();
      await page.goto(`${url}/#/access`);
      await page.getByText("This token may not see users and roles.").waitFor();
      assert.equal((await cellsOf(page, "Your access", "ann"))[1], "reader");
      assert.deepEqual(complaints, []);
      await page.context().close();
    });
  });
});

/** Returns the list of a target with a week of backups, in which daylight saving ends. */
function weekOf(cluster_id: string) {
  const target = "s3://bucket/flotilla";
  const backups = [22, 23, 24, 25, 26, 27, 28].map((day) => ({
    ...{ target: `${target}/202610${day}T040000Z`, taken_at: `2026-10-${day}T04:00:00.412Z` },
    ...{ state: "complete", reason: null, cluster_id, encrypted: false },
    ...{ key_count: 1000 * day, size_bytes: 2 ** 20 * day },
  }));
  const periods = [
    {
      cluster_id,
      history: cluster_id,
      from: "2026-10-22T04:00:00.412Z",
      until: "2026-10-27T10:10:20.118Z",
    },
    {
      cluster_id,
      history: cluster_id,
      from: "2026-10-27T14:25:31.530Z",
      until: "2026-10-28T09:59:55.204Z",
    },
  ];
  return { target, backups, suggested: [], continuous: { periods, problems: [] } };
}
