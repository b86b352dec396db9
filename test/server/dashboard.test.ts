import assert from "node:assert/strict";
import { test } from "node:test";
import { startServer } from "./support.ts";

const sentBytesMax = 200_000;

test("the dashboard comes from the node alone, and is small", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const page = await server.request({ url: "/" });
  assert.match(String(page.headers["content-security-policy"]), /^default-src 'none'; /);
  const { imports } = JSON.parse(/\{\s*"imports"[^]*?\}\s*\}/.exec(page.body)?.[0] ?? "") as {
    imports: Record<string, string>;
  };
  const pathOf = (name: string, from: string): string => {
    const [prefix, to] =
      Object.entries(imports)
        .filter(([each]) => name === each || (each.endsWith("/") && name.startsWith(each)))
        .at(-1) ?? [];
    const target = prefix === undefined ? name : `${to}${name.slice(prefix.length)}`;
    // The import map is relative to the page.
    const base = prefix === undefined ? from : "/";
    const { host, pathname } = new URL(target, `http://node${base}`);
    assert.equal(host, "node", `${from} loads ${name}`);
    return pathname;
  };

  const links = [...page.body.matchAll(/ (?:src|href)="([^"]+\.\w+)"/g)];
  const paths = new Set(links.map(([, link = ""]) => pathOf(link, "/")));
  let sentBytes = page.body.length;
  for (const path of paths) {
    const headers = { "accept-encoding": "gzip" };
    const file = await server.request({ url: path });
    assert.equal(file.statusCode, 200, path);
    sentBytes += (await server.request({ url: path, headers })).rawPayload.length;
    // A browser does not load the imports of types, which are comments.
    const code = file.body.replaceAll(/^ \* @import .*$/gm, "");
    for (const [, name = ""] of code.matchAll(/(?:^|[;}\s])(?:import|from) ?"([^"]+)"/g)) {
      paths.add(pathOf(name, path));
    }
  }
  assert.ok(paths.size > 20, "the page has many files");
  assert.ok(sentBytes < sentBytesMax, `${sentBytes} bytes`);
  context.diagnostic(`${paths.size} files, ${sentBytes} bytes`);
});
