import assert from "node:assert/strict";
import { after, test } from "node:test";
import { manualPage } from "../../server/protocols/http/node/pages.ts";
import { rules } from "../ops/support/rules.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

const access = new MemoryAccess({ bootstrapToken: "first-token-".repeat(4) });
const server = await startServer({}, { access: access.control });
after(() => server.close());

/** Follows a link without a token, and returns the page from its anchor on. */
async function open(link: URL): Promise<string> {
  const { statusCode, headers, payload } = await server.request({ url: link.pathname });
  assert.equal(statusCode, 200, link.href);
  assert.match(String(headers["content-type"]), /^text\/html/);
  const at = link.hash === "" ? 0 : payload.indexOf(` id="${link.hash.slice(1)}"`);
  assert.notEqual(at, -1, link.href);
  return payload.slice(at);
}

test("the link of every alert opens its remedy on a node, and so do the links there", async () => {
  for (const { alert, annotations } of rules.filter((rule) => rule.alert !== undefined)) {
    const link = new URL(annotations.runbook.replace(/^\{\{.*\}\}/, "http://localhost"));
    const [heading, remedy] = (await open(link)).split(/<\/?h\d/);
    assert.ok(heading.endsWith(`>${alert}`), heading);
    for (const [, target] of remedy.matchAll(/href="([^"]*)"/g)) {
      await open(new URL(target, link));
    }
  }
});

test("a node serves only the pages of the manual below /docs", async () => {
  for (const name of ["missing.md", "images", "..%2FREADME.md"]) {
    assert.equal((await server.request({ url: `/docs/${name}` })).statusCode, 404, name);
  }
});

test("a page shows its text as it is written, with headings and links to other pages", () => {
  const markdown = [
    "## Use `--join`",
    '<a id="old"></a>',
    "<!-- generated -->",
    "[Two\nlines](nodes.md#join), [a file](../deploy/secure.yml) and <b> & more",
    "```sh\n# no heading [a](b.md)\n```",
  ].join("\n");
  const expected = [
    '<h2 id="use---join">Use `--join`</h2><a id="old"></a><a href="nodes.md#join">Two',
    "lines</a>, [a file](../deploy/secure.yml) and &lt;b> &amp; more",
    "```sh\n# no heading [a](b.md)\n```",
  ].join("\n");
  assert.equal(/<main>(.*)<\/main>/s.exec(manualPage("a.md", markdown))[1], expected);
});
