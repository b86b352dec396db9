import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { run } from "../support/run.ts";
import { pathOf, Programs, type Started, whyMissing } from "./support/programs.ts";

const token = "the-first-token-of-this-test-cluster";
const headers = { authorization: `Bearer ${token}` };
// This resource is built in, so no provider is downloaded.
const resources = `
variable "text" { type = string }
variable "padding" { default = "" }
resource "terraform_data" "example" { input = [var.text, sensitive(var.padding)] }
`;

const isAsking = ({ output }: Started): boolean => output().includes("Enter a value");
const hasEnded = ({ child }: Started): boolean =>
  child.exitCode !== null && child.stderr?.readableEnded === true;

/** Starts a node that needs a token, and prepares a project with the backend of the docs. */
async function prepare(context: TestContext, program: string) {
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
  const tofu = (...args: string[]) => run(program, args, { cwd, env, timeoutMs: limits.jobMs });
  const succeed = async (...args: string[]): Promise<void> => {
    const { code, stderr } = await tofu(...args);
    assert.equal(code, 0, stderr);
  };
  await succeed("init");
  const read = async (path: string) => (await fetch(`${url}${path}`, { headers })).text();
  /** Changes the backend. `@` stands for the address of a state. */
  const configure = async (name: string, settings: Readonly<Record<string, string>>) => {
    const lines = Object.entries({ address: "@", ...settings }).map(
      ([key, value]) =>
        `${key} = "${value.replace("@", `${url}/v1/terraform/${name}`).replace("^", url)}"`,
    );
    const block = `terraform {\nbackend "http" {\n${lines.join("\n")}\n}\n}`;
    await writeFile(join(cwd, "main.tf"), block + resources);
    await rm(join(cwd, "terraform.tfvars.json"), { force: true });
    return tofu("init", "-reconfigure");
  };
  const client = new Flotilla({ endpoints: url, token });
  context.after(() => client.close());
  return { programs, program, tofu, succeed, read, configure, client };
}

type Project = Awaited<ReturnType<typeof prepare>>;

const addresses = (lock: string, unlock = lock) => ({ lock_address: lock, unlock_address: unlock });
const methods = (lock: string, unlock: string) => ({ lock_method: lock, unlock_method: unlock });
const working = {
  gitlab: { ...addresses("@/lock"), ...methods("POST", "DELETE") },
  siblings: { address: "@/state", ...addresses("@/lock", "@/unlock"), ...methods("POST", "POST") },
  deleting: { ...addresses("@"), ...methods("LOCK", "DELETE"), update_method: "PATCH" },
  unlocked: { update_method: "PUT" },
};

test(
  "Terraform keeps its state",
  { skip: whyMissing("terraform", "terraform") },
  async (context) => {
    const project = await prepare(context, pathOf("terraform", "terraform"));
    const { tofu, succeed, read, configure, client } = project;
    await checkBackend(context, project);

    for (const [name, settings] of Object.entries(working)) {
      await context.test(
        `the backend "${name}" works, and force-unlock keeps its state`,
        async () => {
          assert.equal((await configure(name, settings)).code, 0);
          await succeed("apply", "-auto-approve", `-var=text=${name}`);
          const lock = `terraform/{${name}}/lock`;
          assert.equal(await client.get(lock), null);
          if ("lock_address" in settings) {
            await client.put(lock, { ID: "crashed" });
            await succeed("force-unlock", "-force", "crashed");
            assert.equal(await client.get(lock), null);
          }
          const state = await read(`/v1/terraform/${name}${"address" in settings ? "/state" : ""}`);
          assert.match(state, new RegExp(`"${name}"`));
        },
      );
    }

    await context.test("a backend that cannot work fails before it creates anything", async () => {
      const before = await read("/v1/terraform/gitlab");
      for (const method of ["POST", "GET"]) {
        await configure("gitlab", { ...addresses("@"), ...methods(method, method) });
        const { stderr } = await tofu("apply", "-auto-approve", "-var=text=lost");
        assert.match(stderr, /Error acquiring the state lock[^]*400/);
      }
      assert.equal(await read("/v1/terraform/gitlab"), before);
      const moved = await configure("", { address: "^/api/v4/projects/1/terraform/state/network" });
      assert.match(`${moved.code} ${moved.stderr}`, /^1 [^]*400/);
    });
  },
);

test("OpenTofu keeps its state", { skip: whyMissing("opentofu", "tofu") }, async (context) => {
  const project = await prepare(context, pathOf("opentofu", "tofu"));
  await checkBackend(context, project);

  await context.test("an encrypted state is stored", async () => {
    await project.configure("secret", working.gitlab);
    const encryption = `terraform {
      encryption {
        key_provider "pbkdf2" "key" { passphrase = "the passphrase of this test" }
        method "aes_gcm" "aes" { keys = key_provider.pbkdf2.key }
        state { method = method.aes_gcm.aes }
      }
    }`;
    await writeFile(join(project.programs.directory, "encryption.tf"), encryption);
    await project.succeed("apply", "-auto-approve", "-var=text=secret");
    assert.match(await project.read("/v1/terraform/secret"), /encrypted_data/);
  });
});

/** Checks the backend of the docs. */
async function checkBackend(context: TestContext, project: Project): Promise<void> {
  const { programs, program, tofu, succeed, read, client } = project;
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
    assert.ok((await tofu("plan", "-var=text=next")).stderr.includes(id));
    // Only OpenTofu sends the ID.
    const { code } = await tofu("force-unlock", "-force", "another-id");
    assert.equal(code, program.endsWith("tofu") ? 1 : 0);
    if (code !== 0) {
      await succeed("force-unlock", "-force", id);
    }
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

  await context.test("a version that comes back is the state of the next plan", async () => {
    const [, previous] = await client.terraform.versions("team-a/network");
    await client.terraform.restore("team-a/network", previous?.version ?? "");
    await succeed("plan", "-detailed-exitcode", "-var=text=next", "-var=padding=");
  });

  await context.test("the metrics count refused locks", async () => {
    const line = /requests_total\{method="LOCK",route="\/v1\/terraform\/\*",code="423".* 2\n/;
    assert.match(await read("/metrics"), line);
  });
}
