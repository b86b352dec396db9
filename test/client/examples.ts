import { readFileSync } from "node:fs";

/** An example in a Markdown page. */
export interface Example {
  /** Line of the page at which the code begins. */
  readonly line: number;
  readonly code: string;
  readonly language: "js" | "ts";
}

/** Returns the code blocks of a page in JavaScript and TypeScript. */
export function examplesOf(page: URL): readonly Example[] {
  const text = readFileSync(page, "utf8");
  return [...text.matchAll(/^```(js|ts)\n([^]*?)^```/gm)].map((match) => ({
    line: text.slice(0, match.index).split("\n").length + 1,
    code: match[2] ?? "",
    language: match[1] === "js" ? "js" : "ts",
  }));
}

/** The addresses of nodes in the pages. */
const endpoints = /\["http:\/\/localhost:8081"[^\]]*\]/g;

/**
 * Returns an example as a module that runs by itself. Most examples use the `client` that the first
 * example creates.
 */
export function moduleOf({ code }: Example, client: string, url: string): string {
  const imports = [...code.matchAll(/^import .*\n/gm)].map(([line]) => line);
  const body = code.replace(/^import .*\n/gm, "");
  const hasClient = body.includes("new Flotilla(");
  const isImported = imports.some((line) => line.includes("{ Flotilla }"));
  return [
    ...(isImported ? [] : ['import { Flotilla } from "flotilla";\n']),
    ...imports,
    hasClient ? "" : 'const client = new Flotilla({ endpoints: ["http://localhost:8081"] });\n',
    body,
    hasClient ? "" : "await client.close();\n",
    "export {};\n",
  ]
    .join("")
    .replaceAll('from "flotilla"', `from ${JSON.stringify(client)}`)
    .replaceAll(endpoints, JSON.stringify([url]));
}
