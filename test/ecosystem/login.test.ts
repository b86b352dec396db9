// Kubernetes issues no token for less than ten minutes. So the rules here also name the claim `jti`
// of a token, and deleting a rule ends that token early.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { copyFile, mkdir, rename, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla, tokenFile } from "../../client/index.ts";
import { programsOf, source } from "../python/support.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { root } from "../tiers.ts";
import { ApiServer } from "./support/api-server.ts";
import { Programs, whyMissing } from "./support/programs.ts";
import { startEtcd } from "./support/servers.ts";

const python = join(programsOf("python"), "python3");
const skip =
  whyMissing("kubernetes-server", "kube-apiserver") ||
  whyMissing("kubernetes-client", "kubectl") ||
  whyMissing("etcd") ||
  (spawnSync(python, ["-c", "import httpx"]).status !== 0 && "run scripts/install-python.sh");
const command = join(root, "client/cli/flotilla.mjs");
const audience = "flotilla-test";
const subject = "sub=system:serviceaccount:default:checkout";

const pythonWatch = `
import flotilla
with flotilla.Client() as client, client.watch(prefix="shop/seen/", initial=True) as events:
    for event in events:
        if event.kind == "put":
            client.put("shop/python", event.key)
            print(event.key, flush=True)
`;

/** Replaces the token in a folder as the kubelet does. */
async function project(folder: string, token: string): Promise<void> {
  const version = `..${randomUUID()}`;
  await mkdir(join(folder, version), { recursive: true });
  await writeFile(join(folder, version, "token"), token);
  await symlink(version, join(folder, "..data_tmp"));
  await rename(join(folder, "..data_tmp"), join(folder, "..data"));
}

test("programs log in with a projected token, and outlive its renewal", { skip }, async (t) => {
  const programs = await Programs.open(t);
  const file = (name: string): string => join(programs.directory, name);
  const api = await ApiServer.start(programs, [await startEtcd(programs)], []);
  for (const account of ["flotilla", "checkout", "other"]) {
    await api.kubectl("create", "serviceaccount", account);
  }
  const issue = async (account: string, ...flags: string[]) =>
    (await api.kubectl("create", "token", account, "--duration=10m", ...flags)).trim();
  await project(file("node"), await issue("flotilla"));
  await project(file("pod"), await issue("checkout", `--audience=${audience}`));
  for (const folder of ["node", "pod"]) {
    await symlink("..data/token", file(`${folder}/token`));
  }
  await copyFile(file("apiserver.crt"), file("node/ca.crt"));
  await writeFile(file("administrator"), randomUUID());
  const flags = [
    `--bootstrap-token-file=${file("administrator")}`,
    ...["--login-kubernetes", `--login-audience=${audience}`],
    ...[`--login-kubernetes-url=${api.url}`, `--login-kubernetes-dir=${file("node")}`],
  ];
  const { urls } = await startCluster(t, { nodes: 1, shards: 1, replicationFactor: 1, flags });
  const env = { ...programs.env, FLOTILLA_ENDPOINTS: urls.join(), FLOTILLA_TOKEN: "@pod/token" };
  const options = { cwd: programs.directory, env, timeoutMs: limits.settleMs };
  const manage = (...args: string[]) =>
    runWell(process.execPath, [command, ...args, "--token=@administrator"], options);
  const read = async (token: string) => {
    await using client = new Flotilla({ endpoints: urls, token });
    return await client.get("shop/any");
  };
  const allow = async (token: string): Promise<string> => {
    const { jti } = JSON.parse(Buffer.from(token.split(".")[1] ?? "", "base64url").toString());
    const rule = ["checkout", "kubernetes", subject, `jti=${jti}`];
    return String(JSON.parse(await manage("login", "add", ...rule, "--output=json")).id);
  };
  await manage("role", "put", "shop", "shop/=read,write,watch,lock");
  await manage("user", "put", "checkout", "shop");
  const first = tokenFile(file("pod/token"))();
  const firstRule = await allow(first);

  await using client = new Flotilla({ endpoints: urls, token: tokenFile(file("pod/token")) });
  const others = [
    programs.start(process.execPath, [command, "watch", "shop/seen/", "--initial"], { env }),
    programs.start(python, ["-Bc", pythonWatch], {
      env: { ...env, PYTHONPATH: join(source, "src") },
    }),
  ];
  const events = client.watch({ prefix: "shop/seen/", initial: true });
  await events.next();
  const allSee = async (key: string): Promise<void> => {
    await client.put(key, "x");
    assert.partialDeepStrictEqual((await events.next()).value, { type: "put", key });
    await programs.until(key, () => others.every(({ output }) => output().includes(key)));
    assert.equal((await client.get("shop/python"))?.text(), key);
  };
  const lock = await client.lock("shop/lock", { ttl: "15s" });
  const taking = client.take("shop/jobs/");
  await allSee("shop/seen/before");

  const second = await issue("checkout", `--audience=${audience}`);
  await allow(second);
  await project(file("pod"), second);
  await manage("login", "delete", "checkout", firstRule);
  await assert.rejects(read(first), { code: "unauthenticated" });
  await allSee("shop/seen/after");
  await client.enqueue("shop/jobs/", "job");
  await (await taking).finish();
  await new Promise<void>((resolve, reject) => {
    lock.onRenewed = resolve;
    lock.signal.addEventListener("abort", () => reject(lock.signal.reason));
  });
  assert.equal((await client.holder("shop/lock"))?.token, lock.token);

  await manage("login", "add", "checkout", "kubernetes", subject);
  assert.equal(await read(first), null);
  for (const wrong of [await issue("checkout"), await issue("other", `--audience=${audience}`)]) {
    await assert.rejects(read(wrong), { code: "unauthenticated" });
  }
});
