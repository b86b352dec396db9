import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { freePorts } from "../../support/cluster.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import type { Owner } from "../../support/temporary.ts";
import { whyNoProgram } from "./debian-program.ts";

/** A proxy that tests can run. */
export type ProxyName = "nginx" | "haproxy";

/** The address at which every configuration listens. `startProxy` replaces it with a free one. */
export const proxyAddress = "127.0.0.1:8080";

/** Returns the reason why a proxy cannot run on this machine, or null if it can. */
export function whyNoProxy(name: ProxyName): Promise<string | null> {
  return whyNoProgram(`/usr/sbin/${name}`, name, ["-v"]);
}

/** Returns the configuration in deploy/proxies, with patient checks of the given three ports. */
export async function shippedConfig(name: ProxyName, ports: readonly number[]): Promise<string> {
  const file = name === "nginx" ? "nginx.conf" : "haproxy.cfg";
  const text = await readFile(new URL(`../../../deploy/proxies/${file}`, import.meta.url), "utf8");
  return text
    .replace(/:808([123])\b/g, (_all, node: string) => `:${ports[Number(node) - 1]}`)
    // A stall of the machine must not take all nodes out of HAProxy's rotation.
    .replace("option httpchk", "timeout check 1m\n    $&");
}

/**
 * Runs a proxy until the test ends, and returns its URL. The configuration of nginx is the content
 * of its `http` block.
 */
export async function startProxy(context: Owner, name: ProxyName, config: string): Promise<string> {
  const directory = await mkdtemp(join(tmpdir(), "flotilla-proxy-"));
  const port = await freePorts(1);
  const file = join(directory, "proxy.conf");
  const own = config.replace(proxyAddress, `127.0.0.1:${port}`);
  await writeFile(file, name === "nginx" ? wholeNginxConfig(own) : own);
  const args = name === "nginx" ? ["-p", directory, "-e", "stderr", "-c"] : ["-db", "-f"];
  const child = spawn(`/usr/sbin/${name}`, [...args, file], {
    stdio: ["ignore", "ignore", "pipe"],
  });
  const closed = once(child, "close");
  let errors = "";
  child.stderr.setEncoding("utf8").on("data", (text: string) => (errors += text));
  context.after(async () => {
    child.kill("SIGKILL");
    await closed;
    await rm(directory, { recursive: true, force: true });
  });
  await eventually(`${name} listens`, limits.settleMs, async () => {
    return child.exitCode !== null || (await accepts(port)) || null;
  });
  if (child.exitCode !== null) {
    throw new Error(`${name} has ended: ${errors}`);
  }
  return `http://127.0.0.1:${port}`;
}

/** Makes nginx run as one process that writes only below its prefix. */
function wholeNginxConfig(http: string): string {
  const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
  const paths = folders.map((folder) => `${folder}_temp_path ${folder};`).join("\n");
  return `daemon off; master_process off; pid nginx.pid; events {}
http {
access_log off;
${paths}
${http}
}
`;
}

function accepts(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, "127.0.0.1", () => {
      socket.destroy();
      resolve(true);
    });
    socket.on("error", () => resolve(false));
  });
}
