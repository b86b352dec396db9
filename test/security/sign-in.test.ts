import assert from "node:assert/strict";
import { test } from "node:test";
import { chromium } from "playwright-core";
import { whyNoProgram } from "../ops/support/debian-program.ts";
import { limits } from "../support/limits.ts";
import { ProtectedCluster } from "./protected-cluster.ts";

const reason = await whyNoProgram("chromium");

test(
  "the dashboard asks for a token, and shows what its owner may see",
  { skip: reason ?? false, timeout: limits.jobMs },
  async (context) => {
    const cluster = await ProtectedCluster.start(context, { nodes: 1 });
    await cluster.addUser("app", { "app/": "read,write,watch" });
    await cluster.manage("PUT", "/v1/kv/app%2Fgreeting", { value: "hello" });
    const browser = await chromium.launch({
      executablePath: "/usr/bin/chromium",
      args: ["--no-sandbox"],
    });
    context.after(() => browser.close());
    const page = await browser.newPage({ ignoreHTTPSErrors: true });
    page.setDefaultTimeout(limits.settleMs);
    const signIn = async (token: string): Promise<void> => {
      await page.getByLabel("Token").fill(token);
      await page.getByRole("button", { name: "Sign in" }).click();
    };
    await page.goto(`${cluster.running.urls[0]}/#/keys`);
    await signIn("“quoted”");
    await page.getByText("this token is not valid").waitFor();
    await signIn("wrong");
    await page.getByText("the token is unknown").waitFor();
    const unsure = { status: 503, json: { code: "no_leader", detail: "cannot check" } };
    await page.route("**/v1/access", (route) => route.fulfill(unsure));
    await signIn("mistyped");
    await page.getByRole("alert").filter({ hasText: "lost its node" }).waitFor();
    assert.equal(await page.getByLabel("Token").count(), 1);
    await page.unroute("**/v1/access");
    await page.getByText("the token is unknown").waitFor();
    await signIn(cluster.tokenOf("app"));
    await page.getByRole("link", { name: "greeting" }).click();
    await page.getByRole("button", { name: "Edit" }).click();
    await page.getByLabel("Value").fill("changed");
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("Saved.").waitFor();
    await page.getByRole("link", { name: "Slow requests" }).click();
    await page.getByText("are for users with the permission").waitFor();
    await page.goBack();
    await page.getByRole("button", { name: "Sign out" }).click();
    await page.getByLabel("Token").waitFor();

    await context.test("typed text outlasts the end of a token", async () => {
      await cluster.addUser("ann", { "app/": "read,write,watch" });
      await signIn(cluster.tokenOf("ann"));
      await page.getByRole("button", { name: "Edit" }).click();
      await page.getByLabel("Value").fill("typed for an hour");
      await cluster.manage("DELETE", "/v1/users/ann");
      await page.getByText("Your token has ended").waitFor();
      await signIn("wrong");
      await page.getByText("the token is unknown").waitFor();
      assert.doesNotMatch(await page.locator("body").innerText(), /greeting|ann\b/);
      await signIn(cluster.tokenOf("app"));
      assert.equal(await page.getByLabel("Value").inputValue(), "typed for an hour");
      await page.getByRole("button", { name: "Save" }).click();
      await page.getByText("Saved.").waitFor();
      await page.getByRole("button", { name: "Sign out" }).click();
    });

    await context.test("the first administrator, who is no user, can sign out", async () => {
      await signIn(cluster.tokenOf("administrator"));
      await page.getByRole("button", { name: "Sign out" }).click();
      await page.getByLabel("Token").waitFor();
    });
  },
);
