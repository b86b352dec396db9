import { rules } from "../../cluster/health/findings.ts";
import type { FindingRule } from "../../cluster/health/rule.ts";
import { errorDefinitions } from "../../server/base/api/errors.ts";
import { settingsTable } from "../../server/base/config/config.ts";
import { flagOf, sectionsOf, variableOf } from "../../server/base/config/setting-kinds.ts";
import { Metrics } from "../../server/telemetry/metrics.ts";

const columnsMax = 100;

/** Returns all settings as Markdown, grouped by section. */
export function settingsMarkdown(): string {
  return [...sectionsOf(settingsTable)]
    .map(([section, settings]) => {
      const items = settings.map(([name, { defaultText, unit, help }]) => {
        const hasDefault = !["", "none", "false"].includes(defaultText);
        const standard = hasDefault ? ` Default: ${codeOrText(defaultText)}.` : "";
        const meaning = `${help}${unit === "" ? "" : ` (${unit})`}.${standard}`;
        return item(`\`--${flagOf(name)}\`, \`${variableOf(name)}\``, meaning);
      });
      return `## ${section}\n\n${items.join("\n")}`;
    })
    .join("\n\n");
}

/** Returns all error codes as a Markdown list. */
export function errorsMarkdown(): string {
  return Object.entries(errorDefinitions)
    .map(([code, { status, title, retryable, applied }]) => {
      const notes = [
        status,
        ...(retryable ? ["retryable"] : []),
        ...(applied === "no" ? [] : [`applied: ${applied}`]),
      ];
      return item(`\`${code}\` (${notes.join(", ")})`, `${title}.`);
    })
    .join("\n");
}

/** Returns all findings as Markdown, grouped by their level. */
export function findingsMarkdown(): string {
  const titles = {
    outage: "Problems that affect keys",
    problem: "Other problems",
    notice: "Notices",
    risk: "Risks",
  };
  return [...Map.groupBy(Object.entries<FindingRule>(rules), ([, { level }]) => level)]
    .map(([level, rows]) => {
      const items = rows.map(([code, { meaning, alert }]) => {
        const link = alert && ` Alert: [${alert}](#${alert.toLowerCase()}).`;
        return item(`\`${code}\``, `${meaning}.${link ?? ""}`);
      });
      return `### ${titles[level]}\n\n${items.join("\n")}`;
    })
    .join("\n\n");
}

/** Returns all metrics as a Markdown list, each with the first sentence of its help. */
export function metricsMarkdown(): string {
  return new Metrics().definitions
    .map(({ name, type, labels, help }) => {
      const by = labels.length === 0 ? "" : ` by ${labels.map((each) => `\`${each}\``).join(", ")}`;
      return item(`\`${name}\` (${type}${by})`, help.replace(/(?<=\.) [A-Z0-9+].*/, ""));
    })
    .join("\n");
}

/** Formats a default as code, unless it is a description such as "host and port". */
function codeOrText(text: string): string {
  return text.includes(" ") ? text : `\`${text}\``;
}

/** Returns an item of a list: the name on the first line, and its meaning wrapped below it. */
function item(name: string, meaning: string): string {
  // A line that begins with a sign such as "-" or "1." would start a new list.
  const words = meaning.replaceAll("<", "\\<").split(/ (?![-+*>#] |\d+[.)](?: |$))/);
  const lines = [`- ${name}:`];
  let line = " ";
  for (const word of words) {
    if (line.length + 1 + word.length > columnsMax) {
      lines.push(line);
      line = " ";
    }
    line += ` ${word}`;
  }
  return [...lines, line].join("\n");
}
