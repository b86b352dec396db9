// The hooks of a pod: main.ts start VOTERS, and main.ts stop VOTERS SECONDS. VOTERS is the
// voters' StatefulSet, and SECONDS the grace period of its pods.
// The program needs only Node.js, so it runs in the image of any release.
import { resolve4, resolve6 } from "node:dns/promises";
import { appendFileSync, readFileSync } from "node:fs";
import { isIPv6 } from "node:net";
import { networkInterfaces } from "node:os";
import { setTimeout as delay } from "node:timers/promises";
import { httpsApi } from "./api.ts";
import { Guard } from "./guard.ts";
import { setOf } from "./kubernetes.ts";
import { afterStart } from "./repair.ts";
import type { World } from "./world.ts";

const account = "/var/run/secrets/kubernetes.io/serviceaccount";
const [task, voters = "", graceSeconds = "Infinity"] = process.argv.slice(2);
const { env } = process;
const { FLOTILLA_NODE_ID: pod = "", NAMESPACE: namespace = "" } = env;
const { KUBERNETES_SERVICE_HOST: host = "", KUBERNETES_SERVICE_PORT: port } = env;

function readNodeToken(): string {
  return readFileSync(env["FLOTILLA_NODE_TOKEN_FILE"] ?? "", "utf8");
}

/** Asks the DNS directly, because /etc/hosts keeps the name as long as the pod runs. */
async function isNameGone(): Promise<boolean> {
  const [, domain] = /^search +(\S+)/m.exec(readFileSync("/etc/resolv.conf", "utf8")) ?? [];
  if (domain?.startsWith(`${namespace}.svc.`) !== true) {
    return false;
  }
  const name = `${pod}.${setOf(pod)}-peers.${domain}`;
  const answers = await Promise.allSettled([resolve4(name), resolve6(name)]);
  const found = answers.flatMap((each) => (each.status === "fulfilled" ? each.value : []));
  const own = Object.values(networkInterfaces()).flatMap((each) => each ?? []);
  return found.length > 0
    ? !own.some(({ address }) => found.includes(address))
    : answers.every((each) => each.status === "rejected" && each.reason.code === "ENOTFOUND");
}

/** Writes to the log of the container, because Kubernetes drops the output of a hook. */
function log(line: string): void {
  const [time, msg] = [new Date().toISOString(), `guard: ${line}`];
  const json = JSON.stringify({ level: "info", time, node: pod, msg });
  const text = env["FLOTILLA_LOG_FORMAT"] === "json" ? json : `${time} INFO  ${pod}: ${msg}`;
  try {
    appendFileSync("/proc/1/fd/1", `${text}\n`);
  } catch {
    // The guard must go on without its log.
  }
}

const world: World = {
  identity: { namespace, voters, pod },
  graceMs: Number(graceSeconds) * 1000,
  kubernetes: (...request) =>
    httpsApi(
      `https://${isIPv6(host) ? `[${host}]` : host}:${port}`,
      { ca: readFileSync(`${account}/ca.crt`) },
      () => readFileSync(`${account}/token`, "utf8"),
    )(...request),
  // The request stays inside the pod, and the certificate need not be valid for this address.
  node: httpsApi("https://127.0.0.1:8080", { rejectUnauthorized: false }, readNodeToken),
  isNameGone,
  now: Date.now,
  pause: () => delay(1000),
  log,
};
await (task === "start" ? afterStart(world) : new Guard(world).beforeStop());
