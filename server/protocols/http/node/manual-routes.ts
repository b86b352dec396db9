import { readdir, readFile } from "node:fs/promises";
import { ServiceError } from "../../../base/api/errors.ts";
import { addPage, type Routes } from "../kit/route-kit.ts";
import { manualPage, pagePolicy } from "./pages.ts";

/** The folder docs/, in a clone and in the compiled program. */
const folder = new URL("../../../../docs/", import.meta.url);

/**
 * Adds `/docs/NAME.md` for each page of the manual. So the paths that alerts and messages name
 * open on every node, and show the manual of its release.
 */
export const manualRoutes: Routes = (app) => {
  // All answers share one copy. A read that has failed is repeated for the next request.
  let reading: Promise<ReadonlyMap<string, string>> | null = null;
  addPage(app, "/docs/:name", async (request, reply) => {
    reading ??= readPages().catch((error: unknown) => {
      reading = null;
      throw error;
    });
    const { name } = request.params as { readonly name: string };
    const page = (await reading).get(name);
    if (page === undefined) {
      throw new ServiceError("no_such_route", "the manual has no such page; see /docs/README.md");
    }
    return reply
      .header("content-type", "text/html; charset=utf-8")
      .header("content-security-policy", pagePolicy)
      .send(page);
  });
};

async function readPages(): Promise<ReadonlyMap<string, string>> {
  const names = (await readdir(folder)).filter((name) => name.endsWith(".md"));
  const pages = new Map<string, string>();
  for (const name of names) {
    pages.set(name, manualPage(name, await readFile(new URL(name, folder), "utf8")));
  }
  return pages;
}
