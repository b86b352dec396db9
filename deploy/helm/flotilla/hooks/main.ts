// The program of the chart's jobs: main.ts drain|roll STEP_SECONDS VOTERS=COUNT READERS=COUNT.
// It needs only Node.js, so it runs in the image of any release.
import { readFileSync } from "node:fs";
import { isIPv6 } from "node:net";
import { setTimeout as delay } from "node:timers/promises";
import { type Api, httpsApi, type WantedSet } from "./api.ts";
import { roll } from "./roll.ts";
import { drain, retire } from "./shrink.ts";
import type { Pace } from "./steps.ts";

const account = "/var/run/secrets/kubernetes.io/serviceaccount";

/** Returns an API whose `ca.crt` and `token` are in a folder. */
function apiAt(url: string, folder: string): Api {
  const read = (name: string) => (): string => readFileSync(`${folder}/${name}`, "utf8");
  return httpsApi(url, read("ca.crt"), read("token"));
}

async function main(): Promise<void> {
  const [task, stepSeconds, ...pairs] = process.argv.slice(2);
  const sets = pairs.map((pair): WantedSet => {
    const [name = "", count] = pair.split("=");
    return { name, count: Number(count) };
  });
  const pace: Pace = {
    stepMs: Number(stepSeconds) * 1000,
    now: () => performance.now(),
    pause: () => delay(1000),
    log: (line) => console.log(line),
  };
  const { KUBERNETES_SERVICE_HOST: host = "", KUBERNETES_SERVICE_PORT: port } = process.env;
  const kubernetes = apiAt(`https://${isIPv6(host) ? `[${host}]` : host}:${port}`, account);
  const flotilla = apiAt(`https://${sets[0]?.name}:8080`, "/run/flotilla/access");
  const namespace = readFileSync(`${account}/namespace`, "utf8");
  const servers = { kubernetes, flotilla, namespace };
  if (task === "drain") {
    for (const set of sets) {
      await drain(servers, set, pace);
    }
    return;
  }
  // The roll comes first, because a removal needs a cluster that works.
  for (const set of sets.filter(({ count }) => count > 0)) {
    await roll(kubernetes, namespace, set, pace);
  }
  for (const set of sets) {
    await retire(servers, set, pace);
  }
}

// The first process of a container ignores signals for which it has no handler.
process.once("SIGTERM", () => process.exit(143));
try {
  await main();
} catch (error) {
  console.error(error instanceof Error ? error.message : String(error));
  process.exitCode = 1;
}
