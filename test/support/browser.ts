// Opens the dashboard in Chromium.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { after, before } from "node:test";
import { chromium, type Browser, type Page } from "playwright-core";
import { whyNoProgram } from "../ops/support/debian-program.ts";
import { limits } from "./limits.ts";

const reason = await whyNoProgram("chromium");
if (reason !== null) {
  console.log(`the tests with a real browser are skipped: ${reason}`);
}

/** The options of a suite that is skipped where Chromium is missing. */
export const needsBrowser = { skip: reason ?? false };
const checker = readFileSync(createRequire(import.meta.url).resolve("axe-core"), "utf8");

/** A violation that axe-core has found. */
interface Violation {
  readonly id: string;
  readonly help: string;
  readonly nodes: readonly { readonly html: string }[];
}

export interface PageOptions {
  readonly width?: number;
  readonly colorScheme?: "light" | "dark";
  /** The token with which the user has signed in. */
  readonly token?: string;
}

export interface OpenPage {
  readonly page: Page;
  /** The errors of the page so far. */
  readonly complaints: readonly string[];
}

/**
 * Runs a browser during the current suite. Returns a function that opens a page, and waits until it
 * shows a healthy cluster or, for a user who may not see the health, a connection.
 */
export function useBrowser(): (url: string, options?: PageOptions) => Promise<OpenPage> {
  let browser: Browser;
  before(async () => {
    const args = ["--no-sandbox"];
    browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args });
  });
  after(() => browser.close());
  return async (url, { width = 1280, colorScheme = "light", token } = {}) => {
    const context = await browser.newContext({ viewport: { width, height: 900 }, colorScheme });
    if (token !== undefined) {
      await context.addInitScript(
        `sessionStorage.setItem("flotilla-token", ${JSON.stringify(token)})`,
      );
    }
    const page = await context.newPage();
    page.setDefaultTimeout(limits.settleMs);
    const complaints: string[] = [];
    page.on("pageerror", (error) => complaints.push(error.message));
    page.on("console", (message) => {
      // Chromium also reports answers with an error status, such as the conflict of an edit.
      if (message.type() === "error" && !message.text().includes("status of 412")) {
        complaints.push(message.text());
      }
    });
    await page.goto(url);
    await page.locator(".verdict", { hasText: /All nodes and shards work|Connected/ }).waitFor();
    return { page, complaints };
  };
}

/** Returns the violations of accessibility that axe-core finds. */
export async function violationsOf(page: Page): Promise<readonly string[]> {
  await page.evaluate(checker);
  const violations = await page.evaluate<readonly Violation[]>(
    "axe.run().then((r) => r.violations)",
  );
  return violations.map(({ id, help, nodes }) => `${id}: ${help}: ${nodes[0]?.html}`);
}

/** Returns by how many pixels the page is wider than the window. */
export function hiddenWidthOf(page: Page): Promise<number> {
  return page.evaluate<number>("document.documentElement.scrollWidth - innerWidth");
}

/** Waits for a button, and presses the tab key until the button has the focus. */
export async function tabTo(page: Page, text: string): Promise<void> {
  await page.getByRole("button", { name: text, exact: true }).waitFor();
  const tabsMax = 60;
  for (let count = 0; count < tabsMax; count += 1) {
    if ((await page.evaluate<string>("document.activeElement.textContent.trim()")) === text) {
      return;
    }
    await page.keyboard.press("Tab");
  }
  assert.fail(`the keyboard does not reach the button "${text}"`);
}
