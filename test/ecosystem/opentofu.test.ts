import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { run } from "../ops/support/run.ts";
import { startCluster } from "../support/cluster.ts";
import { pathOf, Programs, type Started, waitMs, whyMissing } from "./support/programs.ts";

const program = pathOf("opentofu", "tofu");
const token = "the-first-token-of-this-test-cluster";
const headers = { authorization: `Bearer ${token}` };
// This resource is built in, so OpenTofu downloads no provider.
const resources = `
variable "text" { type = string }
variable "padding" { default = "" }
resource "terraform_data" "example" { input = [var.text, sensitive(var.padding)] }
`;

const isAsking = ({ output }: Started): boolean => output().includes("Enter a value");
const hasEnded = ({ child }: Started): boolean =>
  child.exitCode !== null && child.stderr?.readableEnded === true;

/** Starts a node that needs a token, and prepares a project with the backend of the docs. */
async function prepare(context: TestContext) {
  const programs = await Programs.open(context);
  const cwd = programs.directory;
  await writeFile(join(cwd, "token"), token, { mode: 0o600 });
  const flags = [`--bootstrap-token-file=${join(cwd, "token")}`];
  const cluster = await startCluster(context, { nodes: 1, shards: 2, replicationFactor: 1, flags });
  const [url] = cluster.urls;
  const page = await readFile(new URL("../../docs/terraform.md", import.meta.url), "utf8");
  const [, backend] = /```hcl\n([^]*?)```/.exec(page) ?? [];
  assert.ok(url !== undefined && backend !== undefined);
  const here = backend.replaceAll(/http:\/\/[^/]+/g, url);
  await writeFile(join(cwd, "main.tf"), here + resources);
  const env = Object.assign(programs.env, {
    CHECKPOINT_DISABLE: "1",
    TF_CLI_ARGS: "-no-color",
    TF_HTTP_USERNAME: "terraform",
    TF_HTTP_PASSWORD: token,
  });
  const tofu = (...args: string[]) => run(program, args, { cwd, env, timeoutMs: waitMs });
  const succeed = async (...args: string[]): Promise<void> => {
    const { code, stderr } = await tofu(...args);
    assert.equal(code, 0, stderr);
  };
  await succeed("init");
  const read = async (path: string) => (await fetch(`${url}${path}`, { headers })).text();
  return { programs, tofu, succeed, read };
}

test("OpenTofu keeps its state", { skip: whyMissing("opentofu", "tofu") }, async (context) => {
  const { programs, tofu, succeed, read } = await prepare(context);
  const state = () => read("/v1/terraform/team-a/network");
  // An apply holds the lock while it asks for approval.
  const apply = (text: string) => programs.start(program, ["apply", `-var=text=${text}`]);
  const approve = async (started: Started): Promise<number | null> => {
    started.child.stdin?.end("yes\n");
    await programs.until("the end of apply", () => hasEnded(started));
    return started.child.exitCode;
  };

  await context.test("two applies at once exclude each other", async () => {
    const both = [apply("racer-0"), apply("racer-1")];
    await programs.until("both", () => both.every((each) => isAsking(each) || hasEnded(each)));
    const [winner, loser] = [both.find(isAsking), both.find(hasEnded)];
    assert.ok(winner && loser, both.map(({ output }) => output()).join("\n"));
    assert.match(loser.output(), /Error acquiring the state lock[^]*already locked/);
    assert.equal(await approve(winner), 0, winner.output());
    assert.match(await state(), new RegExp(`racer-${both.indexOf(winner)}`));
  });

  await context.test("force-unlock frees the lock, and its run can no longer write", async () => {
    const stale = apply("stale");
    await programs.until("the question", () => isAsking(stale));
    const { ID: id } = JSON.parse(await read("/v1/kv/terraform/{team-a/network}/lock"));
    assert.equal((await tofu("force-unlock", "-force", "another-id")).code, 1);
    assert.ok((await tofu("plan", "-var=text=next")).stderr.includes(id));
    await succeed("force-unlock", "-force", id);
    await succeed("apply", "-auto-approve", "-var=text=next");
    assert.equal(await approve(stale), 1, stale.output());
    assert.ok(existsSync(join(programs.directory, "errored.tfstate")), stale.output());
    assert.match(await state(), /"next"/);
  });

  await context.test("a state above 1 MiB is stored and read", async () => {
    const variables = { text: "large", padding: "x".repeat(700_000) };
    await writeFile(join(programs.directory, "terraform.tfvars.json"), JSON.stringify(variables));
    await succeed("apply", "-auto-approve");
    assert.ok((await state()).length > 2 ** 20);
    await succeed("plan", "-detailed-exitcode");
  });

  await context.test("the metrics count refused locks", async () => {
    const line = /requests_total\{method="LOCK",route="\/v1\/terraform\/\*",code="423".* 2\n/;
    assert.match(await read("/metrics"), line);
  });
});
