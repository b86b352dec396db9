import assert from "node:assert/strict";
import { symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { test } from "node:test";
import openapiTS, { astToString } from "openapi-typescript";
import { whyNoProgram } from "../ops/support/debian-program.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/** Both programs store, read and list a key, and acquire a lock. Then they print what they got. */
const typescriptProgram = `
import createClient from "openapi-fetch";
import type { paths } from "./api.ts";

const client = createClient<paths>({ baseUrl: process.argv[2] ?? "" });
const path = { key: "generated/ts" };
const put = await client.PUT("/v1/kv/{key}", {
  params: { path, query: { ttl: "1m" } },
  headers: { "content-type": "text/plain" },
  body: "hello",
  bodySerializer: (body) => body,
});
const got = await client.GET("/v1/kv/{key}", { params: { path }, parseAs: "text" });
const list = await client.GET("/v1/kv", { params: { query: { prefix: path.key } } });
const lock = await client.POST("/v1/locks/{key}", {
  params: { path },
  body: { owner: "ts", ttl: "5s" },
});
const missing = await client.GET("/v1/kv/{key}", { params: { path: { key: "none" } } });
const created: boolean | undefined = put.data?.created;
const token: string | undefined = lock.data?.token;
console.log(JSON.stringify({
  created,
  value: got.data,
  keys: list.data?.items.map(({ key }) => key),
  hasToken: /^[0-9]+$/.test(token ?? ""),
  error: missing.error?.code,
}));
`;

const perlProgram = `
use strict; use warnings;
use OpenAPI::Client; use Mojo::JSON qw(encode_json true false);
my $url = shift;
my $client = OpenAPI::Client->new("$url/openapi.json", base_url => $url);
my $name = "generated/perl";
my $put = $client->putKey({ key => $name }, body => "hello")->res->json;
my $got = $client->getKey({ key => $name })->res->body;
my $list = $client->listKeys({ prefix => $name })->res->json;
my $lock = $client->acquireLock({ key => $name }, json => { owner => "perl", ttl => "5s" })->res->json;
my $missing = $client->getKey({ key => "none" })->res->json;
print encode_json({
  created => $put->{created},
  value => $got,
  keys => [map { $_->{key} } @{ $list->{items} }],
  hasToken => $lock->{token} =~ /^[0-9]+$/ ? true : false,
  error => $missing->{code},
});
`;

const noPerlClient = await whyNoProgram("perl", "libopenapi-client-perl", [
  "-MOpenAPI::Client",
  "-e1",
]);

test("a client that was generated from /openapi.json puts, gets, lists and locks", async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1 });
  const [url = ""] = urls;
  const directory = await temporaryDirectory(context);

  const expected = (name: string) => ({
    created: true,
    value: "hello",
    keys: [`generated/${name}`],
    hasToken: true,
    error: "not_found",
  });

  await context.test("in TypeScript, with checked types", async () => {
    const modules = fileURLToPath(new URL("../../node_modules", import.meta.url));
    await symlink(modules, join(directory, "node_modules"));
    const types = astToString(await openapiTS(new URL(`${url}/openapi.json`)));
    await writeFile(join(directory, "api.ts"), types);
    await writeFile(join(directory, "program.ts"), typescriptProgram);
    await writeFile(join(directory, "package.json"), '{"type":"module"}');
    const options = "--noEmit --strict --skipLibCheck --allowImportingTsExtensions --target es2024";
    const modes = "--module nodenext --types node";
    const args = [...`${options} ${modes}`.split(" "), "program.ts"];
    await runWell(join(modules, "typescript/bin/tsc"), args, {
      cwd: directory,
      timeoutMs: limits.jobMs,
    });
    const printed = await runWell(process.execPath, ["program.ts", url], {
      cwd: directory,
      timeoutMs: limits.jobMs,
    });
    assert.deepEqual(JSON.parse(printed), expected("ts"));
  });

  await context.test("in Perl", { skip: noPerlClient ?? false }, async () => {
    const printed = await runWell("perl", ["-e", perlProgram, url], { timeoutMs: limits.jobMs });
    assert.deepEqual(JSON.parse(printed), expected("perl"));
  });
});
