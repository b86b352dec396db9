import { generateKeyPairSync, randomUUID } from "node:crypto";
import { mkdir, readFile, rename, writeFile } from "node:fs/promises";
import { homedir } from "node:os";
import { join } from "node:path";
import { freePorts } from "../lib/free-ports.ts";
import { expectEqual, run, start, succeeds } from "./programs.ts";
import type { Release } from "./release.ts";

const cache = process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache");
const helm = join(cache, "flotilla/ecosystem/kubernetes-helm/bin/helm");
const apiServer = join(cache, "flotilla/ecosystem/kubernetes-server/bin/kube-apiserver");

/** Makes the image that will be pushed the default of the chart in the clone. */
export async function nameImage({ source, image }: Release): Promise<void> {
  if (image === undefined) {
    return;
  }
  if (!/^([a-z\d.-]+(:\d+)?\/)?[a-z\d][a-z\d._/-]*$/.test(image)) {
    throw new Error(`--image must be a name in lower case and without a tag, not "${image}"`);
  }
  const path = join(source, "deploy/helm/flotilla/values.yaml");
  const values = await readFile(path, "utf8");
  await writeFile(path, values.replace(/^( {2}repository:) flotilla$/m, `$1 ${image}`));
}

/** Packs the Helm chart, and returns the path of its archive. */
export async function buildChart(release: Release): Promise<string> {
  const { source, out, scratch, version } = release;
  await nameImage(release);
  await run(source, "scripts/install-ecosystem.sh", "kubernetes-helm", "kubernetes-server");
  await run(source, helm, "package", "deploy/helm/flotilla", `--destination=${scratch}`);
  // Helm chooses the same name as npm does for the server's package.
  const archive = join(out, `flotilla-chart-${version}.tgz`);
  await rename(join(scratch, `flotilla-${version}.tgz`), archive);
  await run(source, helm, "lint", "--strict", archive);
  return archive;
}

/**
 * Installs the chart in a kube-apiserver of its own, which keeps its objects at `etcdUrl`. No pod
 * runs there; `npm run test:kubernetes` runs them.
 */
export async function tryChart(release: Release, archive: string, etcdUrl: string): Promise<void> {
  const folder = join(release.scratch, "kubernetes");
  const port = await freePorts(1);
  await writeCredentials(folder, port);
  await using server = start(folder, apiServer, ...serverFlags(port, etcdUrl));
  const ask = (...args: string[]): Promise<string> =>
    run(folder, helm, "--kubeconfig=kubeconfig", "--namespace=trial", ...args);
  await server.until(() => succeeds(ask("list")));
  await ask("install", "flotilla", archive, "--create-namespace", "--no-hooks");
  const [, image] = /image: "?([^"\s]+)/.exec(await ask("get", "manifest", "flotilla")) ?? [];
  expectEqual("the image of the chart", image, `${release.image ?? "flotilla"}:${release.version}`);
}

async function writeCredentials(folder: string, port: number): Promise<void> {
  const token = randomUUID();
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const cluster = { server: `https://127.0.0.1:${port}`, "certificate-authority": "apiserver.crt" };
  const files = {
    "accounts.key": privateKey.export({ type: "pkcs1", format: "pem" }),
    "tokens.csv": `${token},admin,1,system:masters\n`,
    kubeconfig: JSON.stringify({
      apiVersion: "v1",
      kind: "Config",
      clusters: [{ name: "trial", cluster }],
      users: [{ name: "admin", user: { token } }],
      contexts: [{ name: "trial", context: { cluster: "trial", user: "admin" } }],
      "current-context": "trial",
    }),
  };
  await mkdir(folder);
  for (const [name, content] of Object.entries(files)) {
    await writeFile(join(folder, name), content, { mode: 0o600 });
  }
}

function serverFlags(port: number, etcdUrl: string): readonly string[] {
  return Object.entries({
    "etcd-servers": etcdUrl,
    "bind-address": "127.0.0.1",
    "advertise-address": "127.0.0.1",
    "secure-port": port,
    "endpoint-reconciler-type": "none",
    "cert-dir": ".",
    "token-auth-file": "tokens.csv",
    "authorization-mode": "RBAC",
    "service-account-key-file": "accounts.key",
    "service-account-signing-key-file": "accounts.key",
    "service-account-issuer": `https://127.0.0.1:${port}`,
    "service-cluster-ip-range": "10.0.0.0/24",
  }).map(([flag, value]) => `--${flag}=${value}`);
}
