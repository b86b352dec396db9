// Installs the runtimes, and starts a program in each that runs cases on request.
import assert from "node:assert/strict";
import { existsSync, globSync } from "node:fs";
import { cp, mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { homedir } from "node:os";
import { dirname, join } from "node:path";
import type { TestContext } from "node:test";
import { build } from "esbuild";
import { freePorts } from "../../support/cluster.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import { emptyProject, npm, root, shellWith, timeoutMs } from "../../support/packages.ts";
import { launch, runWell } from "../../support/run.ts";

/** The packages of the runtimes' makers. They are no dependencies of the project. */
export const versions = {
  bun: "1.5.0",
  deno: "2.9.6",
  workerd: "1.20261229.1",
  next: "16.5.3",
  react: "19.3.1",
  "react-dom": "19.3.1",
};

/** The oldest releases that client/README.md allows. */
export const oldest = { bun: "1.4.5", deno: "2.7.14" };

/** The oldest date that client/README.md allows, and a recent one. */
export const compatibilityDates = ["2024-11-11", "2026-12-01"] as const;

const cache = process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache");
const home = join(cache, "flotilla", "runtimes", Object.values(versions).join("_"));
const oldestHome = join(home, "..", Object.values(oldest).join("_"));
const quiet = { DO_NOT_TRACK: "1", DENO_NO_UPDATE_CHECK: "1", NEXT_TELEMETRY_DISABLED: "1" };

/** The project of one run, and the cluster for the examples of the README. */
export interface Site {
  readonly project: string;
  readonly endpoints: string;
  /** File with the authority of the node with TLS. */
  readonly ca: string;
  /** Whether Bun and Deno run in their oldest releases. */
  readonly isOldest?: boolean;
}

/** Returns a new project with the packed client and the cases. The runtimes are above it. */
export async function install(context: TestContext): Promise<string> {
  for (const [folder, dependencies] of Object.entries({ [home]: versions, [oldestHome]: oldest })) {
    const mark = join(folder, "installed");
    if (!existsSync(mark)) {
      await npm(await emptyProject(folder, { dependencies }), "install", "--ignore-scripts");
      await writeFile(mark, "");
    }
  }
  const project = await emptyProject(await mkdtemp(join(home, "project-")));
  context.after(() => rm(project, { recursive: true, force: true }));
  const packed = await npm(root, "run", "-s", "pack:client", "--", "--pack-destination", project);
  await npm(project, "install", "--no-package-lock", join(project, packed.trim()));
  for (const file of ["cases.mjs", "hundred-watches.mjs"]) {
    await cp(join(import.meta.dirname, file), join(project, file));
  }
  return project;
}

/** Returns the program that a runtime's package has for this platform. */
export function programOf(name: "node" | "bun" | "deno" | "workerd", folder = home): string {
  const pattern = `${folder}/node_modules/@{oven,deno,cloudflare}/*/{,bin/}${name}`;
  return name === "node" ? process.execPath : (globSync(pattern).sort()[0] ?? assert.fail(name));
}

/** Returns the arguments and the options with which Node.js, Bun or Deno run a file. */
export function commandOf(
  name: "node" | "bun" | "deno",
  { project, isOldest }: Site,
  file: string,
  hosts = "127.0.0.1",
) {
  const flags = {
    node: [],
    bun: ["--no-install"],
    deno: ["run", `--allow-net=${hosts}`, "--no-prompt"],
  };
  const env = { ...shellWith(), ...quiet, DENO_DIR: join(project, "deno") };
  return [
    programOf(name, isOldest ? oldestHome : home),
    [...flags[name], file],
    { cwd: project, env },
  ] as const;
}

/** Returns the example of client/README.md that begins with the name of this file. */
async function exampleOf(file: string): Promise<string> {
  const page = await readFile(join(root, "client/README.md"), "utf8");
  const code = page.split(`\`\`\`javascript\n// ${file}\n`)[1]?.split("```")[0];
  return (code ?? assert.fail(file)).replace('"flotilla"', '"flotilla-client"');
}

async function writeFiles(folder: string, files: Record<string, string>): Promise<void> {
  for (const [name, text] of Object.entries(files)) {
    await mkdir(dirname(join(folder, name)), { recursive: true });
    await writeFile(join(folder, name), text);
  }
}

/** Starts a program, and waits until its port answers. */
async function serve(context: TestContext, port: number, ...command: [string, string[], object]) {
  const launched = launch(context, ...command);
  const url = `http://127.0.0.1:${port}`;
  await eventually("the start", limits.settleMs, () =>
    fetch(`${url}/run`, { method: "HEAD" }).catch(() => Promise.reject(new Error(launched.said))),
  );
  return { url, launched };
}

/** Starts the cases in Node.js, Bun or Deno. */
export async function startServer(context: TestContext, name: "node" | "bun" | "deno", site: Site) {
  const port = await freePorts(1);
  await writeFiles(site.project, {
    "server.mjs": `import { createServer } from "node:http";
      import { json } from "node:stream/consumers";
      import { run } from "./cases.mjs";
      createServer(async (request, response) => {
        response.end(request.method === "POST" ? await run(await json(request)) : "");
      }).listen(${port}, "127.0.0.1");`,
  });
  return serve(context, port, ...commandOf(name, site, "server.mjs"));
}

/** Starts the cases in workerd, and the Worker of the README on the next port. */
export async function startWorkers(context: TestContext, date: string, site: Site) {
  const { project, endpoints, ca } = site;
  const port = await freePorts(2);
  const workerOf = (name: string) => `(name = "${name}", worker = (
    modules = [(name = "${name}.js", esModule = embed "out/${name}.js")],
    bindings = [(name = "FLOTILLA_ENDPOINTS", text = "${endpoints}")],
    compatibilityDate = "${date}", globalOutbound = "loopback"))`;
  const socketOf = (name: string, at: number) =>
    `(name = "${name}", address = "127.0.0.1:${port + at}", http = (), service = "${name}")`;
  await writeFiles(project, {
    "example.js": await exampleOf("src/index.js"),
    "worker.js": `import { run } from "./cases.mjs";
      export default { fetch: async (request) =>
        new Response(request.method === "POST" ? await run(await request.json()) : "") };`,
    "ca.crt": await readFile(ca, "utf8"),
    "workers.capnp": `using Workerd = import "/workerd/workerd.capnp";
      const config :Workerd.Config = (
        sockets = [${["worker", "example"].map(socketOf)}],
        services = [${["worker", "example"].map(workerOf)}, (name = "loopback", network = (
          allow = ["local"], tlsOptions = (trustedCertificates = [embed "ca.crt"])))]);`,
  });
  // Wrangler bundles with esbuild and these conditions. Frameworks may bundle for Node.js instead.
  const asWrangler = { conditions: ["workerd", "worker", "browser"] };
  const target = date === compatibilityDates[0] ? asWrangler : { platform: "node" };
  const how = { bundle: true, format: "esm", ...target };
  const entryPoints = ["worker.js", "example.js"];
  await build({ ...how, entryPoints, absWorkingDir: project, outdir: "out", target: "es2024" });
  const args = ["serve", "workers.capnp"];
  const started = await serve(context, port, programOf("workerd"), args, { cwd: project });
  return { ...started, exampleUrl: `http://127.0.0.1:${port + 1}` };
}

/** Builds and starts an application of Next.js. It runs the cases in a route at the edge. */
export async function startNext(context: TestContext, { project, endpoints, ca }: Site) {
  const reads = `import { Flotilla } from "flotilla-client";
    import { connection } from "next/server";
    const client = new Flotilla({ endpoints: process.env.FLOTILLA_ENDPOINTS });
    const read = async () => (await connection(), await client.get("greeting")).text();`;
  await writeFiles(project, {
    "next.config.mjs": `export default { turbopack: { root: ${JSON.stringify(home)} } };`,
    "middleware.js": `${await exampleOf("middleware.js")}
      export const config = { matcher: "/old" };`,
    "app/layout.js": "export default ({ children }) => <html><body>{children}</body></html>;",
    "app/page.js": `import { Suspense } from "react"; ${reads}
      const Greeting = async () => <p>{await read()}</p>;
      export default () => <Suspense><Greeting /></Suspense>;`,
    "app/route/route.js": `${reads} export const GET = async () => new Response(await read());`,
    "app/run/route.js": `import { run } from "../../cases.mjs";
      export const runtime = "edge";
      export const POST = async (request) => new Response(await run(await request.json()));`,
  });
  const next = join(home, "node_modules/next/dist/bin/next");
  const env = { ...shellWith(), ...quiet, FLOTILLA_ENDPOINTS: endpoints, NODE_EXTRA_CA_CERTS: ca };
  const options = { cwd: project, env, timeoutMs };
  const built = await runWell(
    "sh",
    ["-c", '"$@" 2>&1', "sh", process.execPath, next, "build"],
    options,
  );
  const port = await freePorts(1);
  const args = [next, "start", "--hostname=127.0.0.1", `--port=${port}`];
  return { ...(await serve(context, port, process.execPath, args, options)), built };
}
