import { readFileSync } from "node:fs";
import { node, overview, shards } from "./dashboards.ts";
import { errorsMarkdown, findingsMarkdown, metricsMarkdown, settingsMarkdown } from "./lists.ts";
import { renderDashboard } from "./panels.ts";

/** Root folder of the repository. */
export const root = new URL("../../", import.meta.url);

/** Folder of the Grafana dashboards. All files in it are generated. */
export const dashboardFolder = "deploy/grafana/dashboards/";

// These comments keep the formatter from rewriting the generated text.
const unformatted = ["<!-- prettier-ignore-start -->", "<!-- prettier-ignore-end -->"] as const;

/**
 * Returns the expected content of every generated file, by its path from the root. In the pages of
 * docs/, only the lists between two markers are generated.
 */
export function generatedFiles(): ReadonlyMap<string, string> {
  return new Map([
    ["docs/configuration.md", pageWith("docs/configuration.md", "settings", settingsMarkdown())],
    ["docs/errors.md", pageWith("docs/errors.md", "errors", errorsMarkdown())],
    [
      "docs/troubleshooting.md",
      pageWith("docs/troubleshooting.md", "findings", findingsMarkdown()),
    ],
    ["docs/metrics.md", pageWith("docs/metrics.md", "metrics", metricsMarkdown())],
    ...dashboardFiles(),
  ]);
}

/** Returns the content of all Grafana dashboards, by their paths from the root. */
export function dashboardFiles(): ReadonlyMap<string, string> {
  return new Map(
    Object.entries({ overview, shards, node }).map(([name, dashboard]) => [
      `${dashboardFolder}${name}.json`,
      `${JSON.stringify(renderDashboard(dashboard), null, 2)}\n`,
    ]),
  );
}

/** Returns the page with the new list between the markers of `name`. */
function pageWith(path: string, name: string, list: string): string {
  const page = readFileSync(new URL(path, root), "utf8");
  const begin = `<!-- ${name} -->`;
  const end = `<!-- /${name} -->`;
  if (!page.includes(begin) || !page.includes(end)) {
    throw new Error(`${path} must have the lines ${begin} and ${end}`);
  }
  const before = page.slice(0, page.indexOf(begin) + begin.length);
  const after = page.slice(page.indexOf(end));
  return `${before}\n${unformatted[0]}\n\n${list}\n\n${unformatted[1]}\n${after}`;
}
