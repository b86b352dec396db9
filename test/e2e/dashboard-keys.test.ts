import assert from "node:assert/strict";
import { describe, test } from "node:test";
import type { Page } from "playwright-core";
import { hiddenWidthOf, needsBrowser, useBrowser, violationsOf } from "../support/browser.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { isFullRun } from "../support/limits.ts";

/** Number of keys in the large folders. */
const keyCount = Number(process.env["FLOTILLA_TEST_KEYS"] ?? (isFullRun ? 1_000_000 : 3000));
/** A directory for pictures of the view, if somebody wants to look at them. */
const pictures = process.env["FLOTILLA_TEST_PICTURES"];
const batchKeys = 1000;
const json = '{"id":12345678901234567890,"2":1.0,"1":"<b>\\u00e9","id":[{},true,"a,\\"]"]}';
const indented = String.raw`{
  "id": 12345678901234567890,
  "2": 1.0,
  "1": "<b>\u00e9",
  "id": [
    {},
    true,
    "a,\"]"
  ]
}`;
/** Names in the folder `odd/`, with one character per byte, and how the page shows them. */
const oddNames = [
  [" ", String.raw`\x20`],
  ["..", ".."],
  ["<img src=x onerror=alert(1)>", "<img src=x onerror=alert(1)>"],
  ["a\nb", String.raw`a\x0ab`],
  ["a&key=b#c?d+e%41", "a&key=b#c?d+e%41"],
  ["w".repeat(900), "w".repeat(900)],
  ["\xe2\x80\xaetxt", String.raw`\u{202e}txt`],
  ["\xff\xfe", String.raw`\xff\xfe`],
] as const;

const bytes = (text: string): Buffer => Buffer.from(text, "latin1");
const link = (page: Page, name: string) => page.getByRole("link", { name, exact: true });
const press = (page: Page, name: string) => page.getByRole("button", { name, exact: true }).click();
const see = (page: Page, text: string) => page.getByText(text).first().waitFor();
const shownValue = (page: Page) => page.locator("pre.value").textContent();

/** Returns the entries of the list when it has this summary. */
async function entries(page: Page, summary: string): Promise<readonly string[]> {
  await page.locator(".summary").getByText(summary, { exact: true }).waitFor();
  return page.locator(".entries .key-name").allTextContents();
}

async function check(page: Page, name: string): Promise<void> {
  if (pictures !== undefined) {
    await page.screenshot({ path: `${pictures}/keys-${name}.png` });
  }
  assert.deepEqual([await violationsOf(page), await hiddenWidthOf(page)], [[], 0], name);
}

describe("the dashboard's view of keys", needsBrowser, () => {
  const open = useBrowser();

  test("one node", async (context) => {
    const { cluster, urls } = await startCluster(context, {
      nodes: 1,
      replicationFactor: 1,
      flags: [`--batch-operations-max=${batchKeys}`],
      etcdBasePorts: { default: await freePorts(1) },
    });
    const [url = ""] = urls;
    let identity = {};
    const send = async (method: string, path: string, body?: string | Buffer, type?: string) => {
      const headers = { ...identity, ...(type && { "content-type": type }) };
      const answer = await fetch(new URL(path, url), { method, headers, body: body ?? null });
      const text = Buffer.from(await answer.arrayBuffer()).toString();
      assert.ok(answer.ok, `${method} ${path}: ${text}`);
      return text;
    };
    const sendJson = async (method: string, path: string, body: object) =>
      JSON.parse(await send(method, path, JSON.stringify(body), "application/json"));
    const pathOf = (key: string) => `/v1/kv?key64=${bytes(key).toString("base64url")}`;
    const put = (key: string, value: string | Buffer) => send("PUT", pathOf(key), value);
    const get = (key: string) => send("GET", pathOf(key));
    await send("PUT", pathOf("app/config/limits"), json, "application/json");
    await put("app/config/motd", "one\r\ntwo\r\n");
    await put("app/logo", bytes("\x00\xff\x01"));
    await put("readme", "hello");
    const { page, complaints } = await open(`${url}/#/keys`);
    const visit = (query: string) => page.goto(`${url}/#/keys?${query}`);

    await context.test("folders, the filter and the key are in the address", async () => {
      assert.deepEqual(await entries(page, "1 folder and 1 key"), ["app/", "readme"]);
      await link(page, "app/").press("Enter");
      await link(page, "config/").press("Enter");
      assert.deepEqual(await entries(page, "2 keys"), ["limits", "motd"]);
      await page.getByRole("searchbox").fill("li");
      assert.deepEqual(await entries(page, "1 key"), ["limits"]);
      await link(page, "limits").press("Enter");
      assert.equal(await shownValue(page), indented);
      assert.equal(await page.evaluate("document.activeElement.id"), "key-title");
      await check(page, "json");
      await page.reload();
      assert.deepEqual(await entries(page, "1 key"), ["limits"]);
      await press(page, "Show as stored");
      await see(page, "Show indented");
      assert.equal(await shownValue(page), json);
      await page.goBack();
      await page.goBack();
      assert.deepEqual(await entries(page, "1 folder and 1 key"), ["config/", "logo"]);
      await link(page, "All keys").click();
      await link(page, "readme").waitFor();
    });

    await context.test("Sizes shows the largest folder first", async () => {
      await put("used/a/1", "x");
      await put("used/b/1", "x".repeat(2040));
      await put("used/c", "");
      await visit("folder=used/");
      await entries(page, "2 folders and 1 key");
      await press(page, "Sizes");
      assert.deepEqual(await entries(page, "2.0 KiB in 3 keys"), ["b/", "a/"]);
      assert.deepEqual(await page.locator(".entries small").allTextContents(), ["2.0 KiB", "9 B"]);
      await check(page, "sizes");
      await press(page, "Refresh");
      await entries(page, "2 folders and 1 key");
      await send("DELETE", "/v1/kv?prefix=used/");
    });

    await context.test("a dead letter keeps its attempts and its error", async () => {
      const job = { attempts: 3, last_error: "no such address: ü & #" };
      const state = `job_state=${encodeURIComponent(JSON.stringify(job))}`;
      await send("PUT", `${pathOf("dead/1")}&${state}`, "to ada");
      const saved = async () => {
        const [item] = JSON.parse(await send("GET", "/v1/kv?prefix=dead/")).items;
        return [item.value, item.job_state];
      };
      const save = async (text: string) => {
        await press(page, "Edit");
        await page.getByLabel("Value").fill(text);
        await press(page, "Save");
      };
      await visit("key=dead/1");
      await save("to ann");
      await see(page, "version 2");
      assert.deepEqual(await saved(), ["to ann", job]);

      // A list needs all shards, so it can fail although the key's own shard works.
      await page.route(/limit=1&/, (route) => route.fulfill({ status: 200, body: "" }));
      await save("to bob");
      await see(page, "Save again");
      assert.deepEqual(await saved(), ["to ann", job]);
      await press(page, "Save");
      await see(page, "version 3");
      await page.unroute(/limit=1&/);
      await send("DELETE", pathOf("dead/1"));
    });

    await context.test("an edit changes only what was typed", async () => {
      await visit("key=app/config/limits");
      await press(page, "Edit");
      await page.getByLabel("Time to live").fill("1d");
      await press(page, "Save");
      await see(page, "expires in 24 h");
      assert.equal(await get("app/config/limits"), json);
      await link(page, "motd").click();
      await see(page, "version 1");
      await press(page, "Edit");
      await press(page, "Save");
      await see(page, "nothing was written");
      await press(page, "Edit");
      await page.getByLabel("Value").waitFor();
      await page.evaluate(`const area = document.querySelector("textarea");
        area.value = "\\ud800"; area.dispatchEvent(new Event("input"))`);
      await press(page, "Save");
      await see(page, "half of a surrogate pair");
      await page.getByLabel("Value").fill("one\nthree\n");
      await press(page, "Save");
      await see(page, "version 2");
      assert.equal(await get("app/config/motd"), "one\r\nthree\r\n");
      for (const [value, reason] of [
        ["a\r\nb\n", "mixed line ends"],
        ["\xff", "It is not text."],
      ] as const) {
        await put("app/config/motd", bytes(value));
        await see(page, reason);
        assert.ok(await page.getByRole("button", { name: "Edit" }).isDisabled());
      }
    });

    await context.test("a large text shows its start, and gets a time to live", async () => {
      await put("wide/text", "größer ".repeat(300_000));
      await visit("key=wide/text");
      assert.match((await shownValue(page)) ?? "", /^(größer ){400}/);
      await check(page, "large");
      const keepFor = async (ttl: string) => {
        await press(page, "Time to live");
        await page.getByLabel("Time to live").fill(ttl);
        await press(page, "Save");
      };
      await keepFor("7d");
      await see(page, "7 days left");
      await keepFor("none");
      await page.getByText("7 days left").waitFor({ state: "detached" });
      await see(page, "version 1");
      await send("DELETE", pathOf("wide/text"));
    });

    await context.test("a pasted whole key is found from another folder", async () => {
      await visit("folder=other/");
      await page.getByRole("searchbox").fill("app/config/limits");
      await see(page, "Other folders are not searched.");
      await page.getByRole("searchbox").press("Enter");
      assert.deepEqual(await entries(page, "1 key"), ["limits"]);
    });

    await context.test("a list returns after an outage, and a refusal is no doubt", async () => {
      const { page: other } = await open(`${url}/#/access`);
      const json = { code: "no_leader", detail: "nothing was done", applied: "no" };
      await other.route(/delimiter|ttl=keep/, (route) => route.fulfill({ status: 503, json }));
      await other.goto(`${url}/#/keys?key=readme`);
      await see(other, "The keys could not be listed.");
      await press(other, "Edit");
      await other.getByLabel("Value").fill("refused");
      await press(other, "Save");
      await see(other, "Not saved.");
      await other.unrouteAll();
      await link(other, "app/").waitFor();
      await other.context().close();
    });

    await context.test("no edit, deletion or new key overwrites another change", async () => {
      await visit("key=readme");
      await see(page, "hello");
      await press(page, "Edit");
      await page.getByLabel("Value").fill("mine");
      await link(page, "app/").click();
      await link(page, "logo").waitFor();
      await page.goBack();
      await put("readme", "theirs");
      await see(page, "version 2");
      await press(page, "Save");
      await page.locator(".theirs", { hasText: "theirs" }).waitFor();
      await check(page, "conflict");
      await put("readme", "third");
      await see(page, "version 3");
      await press(page, "Replace the other change");
      await page.locator(".theirs", { hasText: "third" }).waitFor();
      assert.equal(await get("readme"), "third");
      await send("DELETE", pathOf("readme"));
      await press(page, "Replace the other change");
      await press(page, "Create it again");
      await see(page, "Saved.");
      assert.equal(await get("readme"), "mine");

      await page.locator("pre.value", { hasText: "mine" }).waitFor();
      await press(page, "Delete");
      await put("readme", "newer");
      await see(page, "newer");
      await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
      await see(page, "Not deleted");

      await press(page, "New key");
      await page.getByRole("textbox", { name: "Key", exact: true }).fill("readme");
      await page.getByLabel("Value").fill("new");
      await press(page, "Save");
      await see(page, "this key exists already");
      assert.equal(await page.getByLabel("Value").inputValue(), "new");
      assert.equal(await get("readme"), "newer");
      await press(page, "Cancel");
    });

    await context.test(
      "a held Enter deletes nothing, and the list follows a deletion",
      async () => {
        await put("app/held", "kept");
        await visit("key=app/held");
        await page.getByRole("button", { name: "Delete" }).focus();
        await page.keyboard.down("Enter");
        await page.getByRole("dialog").waitFor();
        assert.equal(await page.locator(":focus").innerText(), "Cancel");
        await page.keyboard.down("Enter");
        await page.keyboard.up("Enter");
        await page.locator("dialog").waitFor({ state: "detached" });
        assert.equal(await get("app/held"), "kept");
        await page.getByRole("searchbox").fill("app/held");
        assert.deepEqual(await entries(page, "1 key"), ["held"]);
        await send("DELETE", pathOf("app/held"));
        await see(page, "No name here begins");
      },
    );

    await context.test("a new key needs a name, and keeps its file in other views", async () => {
      await visit("key=app/logo");
      await press(page, "Upload");
      const stray = { name: "stray", mimeType: "text/plain", buffer: bytes("stray") };
      await page.getByLabel("File", { exact: true }).setInputFiles(stray);
      await press(page, "New key");
      assert.equal(await page.getByLabel("Or a file").inputValue(), "");
      await page.getByLabel("Value").fill("note");
      await press(page, "Save");
      await see(page, "needs a name");
      await page.getByRole("textbox", { name: "Key", exact: true }).fill("app/cert");
      const file = { name: "cert.pem", mimeType: "text/plain", buffer: bytes("of the file") };
      await page.getByLabel("Or a file").setInputFiles(file);
      await link(page, "Users").click();
      await see(page, "Access control is off");
      await page.goBack();
      await see(page, "cert.pem will be stored instead of the text");
      assert.ok(await page.getByLabel("Value").isDisabled());
      await check(page, "file");
      await press(page, "Save");
      await see(page, "Saved.");
      assert.equal(await get("app/cert"), "of the file");
      await link(page, "logo").click();
      await see(page, "The file stray will be stored.");
      await press(page, "Cancel");
    });

    await context.test(
      "a draft rests while it is saved, and a lost answer blames nobody",
      async () => {
        await put("app/lost", "old");
        const { page: other } = await open(`${url}/#/keys?key=app/lost`);
        await press(other, "Edit");
        await other.getByLabel("Value").fill("mine");
        const loss = Promise.withResolvers<void>();
        await other.route(/ttl=keep/, async (route) => {
          await Promise.all([route.fetch(), loss.promise]);
          await route.abort();
        });
        await press(other, "Save");
        await other.getByRole("button", { name: "Cancel", disabled: true }).waitFor();
        assert.equal(await other.getByLabel("Value").isEditable(), false);
        loss.resolve();
        await see(other, "Saving was not confirmed.");
        await other.unrouteAll();
        await press(other, "Save");
        await see(other, "Saved already");
        await see(other, "version 2");
        assert.equal(await shownValue(other), "mine");
        await other.context().close();
      },
    );

    await context.test("odd keys stay text, and a phone shows the value at once", async () => {
      for (const [at, [name]] of oddNames.entries()) {
        await put(`odd/${name}`, `<script>alert(${at})</script>`);
      }
      const phone = await open(`${url}/#/keys?folder=odd/`, { width: 390, colorScheme: "dark" });
      const shown = oddNames.map(([, text]) => text);
      assert.deepEqual(await entries(phone.page, "8 keys"), shown);
      await check(phone.page, "phone-list");
      for (const [at, name] of shown.entries()) {
        await link(phone.page, name).click();
        assert.equal(await shownValue(phone.page), `<script>alert(${at})</script>`);
        const box = await phone.page.locator("pre.value").boundingBox();
        assert.ok(box !== null && box.y > 0 && box.y < 600, `${name} is at ${box?.y}`);
        await link(phone.page, "Close").click();
      }
      await phone.page.goto(`${url}/#/keys?key=app/config/limits`);
      await see(phone.page, "12345678901234567890");
      await check(phone.page, "phone-value");
      assert.deepEqual(phone.complaints, []);
      await phone.page.context().close();
    });

    await context.test("a hot key is shown, and not followed", async () => {
      const write = { op: "put", key: "app/logo", value: "AP8B", encoding: "base64" };
      const operations = Array.from({ length: batchKeys }, () => write);
      await sendJson("POST", "/v1/batch", { operations });
      await visit("folder=");
      await link(page, "app/logo").waitFor();
      await check(page, "hot");
      await link(page, "app/logo").click();
      assert.match((await shownValue(page)) ?? "", /^0000 {2}00 ff 01/);
      await Promise.all(Array.from({ length: 40 }, () => put("app/logo", "busy")));
      await see(page, "changes too often");
    });

    await context.test("a namespace is browsed in the same way", async () => {
      const names = Array.from({ length: 120 }, (_, at) => `/pods/${1000 + at}`);
      const success = [...names, "/pods0", "/\xff/a", "top"].map((key) => ({
        request_put: { key: bytes(key).toString("base64"), value: btoa(`of ${key}`) },
      }));
      await sendJson("POST", `${cluster.nodes[0]?.etcd["default"]}/v3/kv/txn`, { success });
      await page.getByRole("combobox").selectOption("default");
      await link(page, "top").waitFor();
      assert.deepEqual(await entries(page, "1 folder and 1 key"), ["/", "top"]);
      await link(page, "/").click();
      const found = await entries(page, "2 folders and 1 key");
      assert.deepEqual(found, ["pods/", "pods0", String.raw`\xff/`]);
      await link(page, "pods/").click();
      await entries(page, "The first 100 keys");
      await press(page, "More");
      const all = await entries(page, "120 keys");
      assert.deepEqual(
        all.map((name) => `/pods/${name}`),
        names,
      );
      await link(page, "1119").click();
      assert.equal(await shownValue(page), "of /pods/1119");
      assert.equal(await page.getByRole("button", { name: /Edit|New key/ }).count(), 0);
      await check(page, "namespace");
      await visit("namespace=none&folder=");
      await see(page, "The keys could not be listed.");
    });

    await context.test(`${keyCount} keys cost one page for each step`, async (step) => {
      const nameOf = (at: number) => `many/${at % 3}/${String(at).padStart(7, "0")}`;
      let next = 0;
      const load = async (): Promise<void> => {
        while (next < keyCount) {
          const length = Math.min(batchKeys, keyCount - next);
          const keys = Array.from({ length }, () => nameOf(next++));
          const operations = keys.map((key) => ({ op: "put", key, value: key }));
          const { results } = await sendJson("POST", "/v1/batch", { operations });
          assert.ok(results.every(({ status }: { status: number }) => status === 201));
        }
      };
      await Promise.all([load(), load()]);
      const lists: Promise<{ items: unknown[]; prefixes: unknown[] }>[] = [];
      page.on("response", (answer) => {
        if (/\/v1\/kv\?(?!key64)/.test(answer.url())) {
          lists.push(answer.json());
        }
      });
      const beganMs = performance.now();
      await visit("folder=");
      await link(page, "many/").click();
      assert.deepEqual(await entries(page, "3 folders"), ["0/", "1/", "2/"]);
      const last = nameOf(keyCount - 1);
      await link(page, last.slice(5, 7)).click();
      await entries(page, "The first 100 keys");
      await page.getByRole("searchbox").fill(last.slice(7));
      await entries(page, "1 key");
      await link(page, last.slice(7)).click();
      assert.equal(await shownValue(page), last);
      const sizes = (await Promise.all(lists)).map((it) => it.items.length + it.prefixes.length);
      step.diagnostic(
        `lists of ${sizes.join(", ")} in ${Math.round(performance.now() - beganMs)} ms`,
      );
      assert.deepEqual(sizes, [4, 3, 100, 1]);
    });

    // Chromium reports the answers for the deleted key and for the unknown namespace.
    assert.deepEqual(
      complaints.filter((each) => !each.includes("status of 404")),
      [],
    );
    await page.context().close();

    await context.test(
      "a token that may only read sees its part, and is never refused",
      async () => {
        const prefixes = ["app/config/", "read", "namespaces/default//pods/"];
        const grants = prefixes.map((prefix) => ({ prefix, permissions: ["read"] }));
        await sendJson("PUT", "/v1/roles/reader", { grants });
        const tokenOf = async (user: string, role: string): Promise<string> => {
          await sendJson("PUT", `/v1/users/${user}`, { roles: [role] });
          return (await sendJson("POST", `/v1/users/${user}/tokens`, {})).token;
        };
        const token = await tokenOf("reader", "reader");
        identity = { authorization: `Bearer ${await tokenOf("root", "admin")}` };
        const reader = await open(`${url}/#/keys`, { token, colorScheme: "dark" });
        const limited = "Your token may read only these parts of the folder.";
        assert.deepEqual(await entries(reader.page, limited), ["app/", "read"]);
        await see(reader.page, "Hot keys need a token with the permission admin.");
        await check(reader.page, "reader");
        await link(reader.page, "read…").click();
        await link(reader.page, "readme").click();
        await see(reader.page, "Your token may not change this key.");
        assert.equal(await reader.page.getByRole("button", { name: /Edit|New key/ }).count(), 0);
        await reader.page.getByRole("combobox").selectOption("default");
        await entries(reader.page, "The first 100 keys");
        await reader.page.goto(`${url}/#/keys?key=odd/..`);
        await see(reader.page, "Your token may not read this key.");
        assert.deepEqual(reader.complaints, []);
        await reader.page.context().close();

        const writes = [{ prefix: "in/", permissions: ["write"] }];
        await sendJson("PUT", "/v1/roles/writer", { grants: writes });
        const writer = await open(`${url}/#/keys`, { token: await tokenOf("writer", "writer") });
        await see(writer.page, "also needs the permission read");
        await writer.page.context().close();

        const headers = { authorization: `Bearer ${token}` };
        for (const query of ["prefix=/", `key64=${btoa("top")}`]) {
          const answer = await fetch(`${url}/v1/namespaces/default/keys?${query}`, { headers });
          assert.equal(answer.status, 403, query);
        }
      },
    );
  });
});
