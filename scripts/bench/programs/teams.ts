/** Measures one node with several users: a limit, JWTs, and floods of invalid JWTs. Needs wrk. */
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { exportJWK, generateKeyPair, SignJWT } from "jose";
import { Authority } from "../../lib/authority.ts";
import { freePorts } from "../../lib/free-ports.ts";
import { LocalCluster } from "../../lib/local-cluster.ts";
import { usageOf } from "../../lib/process-usage.ts";
import type { Workload } from "../load.ts";
import { median } from "../table.ts";
import { runWrk } from "../wrk.ts";

const number = (value: number) => ({ type: "string", default: String(value) }) as const;
const flags = {
  rounds: number(3),
  seconds: number(4),
  limit: number(200),
  connections: number(64),
};
const { values } = parseArgs({ options: flags });
const [seconds, limit, administrator] = [+values.seconds, +values.limit, randomUUID()];
const folder = await mkdtemp(join(tmpdir(), "flotilla-teams-"));

const { publicKey, privateKey } = await generateKeyPair("RS256");
const keys = [{ ...(await exportJWK(publicKey)), kid: "1" }];
const { authority } = await Authority.create("teams");
const { certificate, key } = await authority.issue({ names: ["127.0.0.1"], nodes: [], days: 1 });
const server = createServer({ cert: certificate, key }, (request, response) => {
  const document = request.url === "/keys" ? { keys } : { issuer, jwks_uri: `${issuer}/keys` };
  response.setHeader("content-type", "application/json").end(JSON.stringify(document));
});
await once(server.listen(0, "127.0.0.1").unref(), "listening");
const issuer = `https://127.0.0.1:${(server.address() as AddressInfo).port}`;
const sign = (paddingBytes: number): Promise<string> =>
  new SignJWT({ iss: issuer, aud: "bench", sub: "calm", padding: "x".repeat(paddingBytes) })
    .setProtectedHeader({ alg: "RS256", kid: "1" })
    .setExpirationTime("1h")
    .sign(privateKey);
await writeFile(join(folder, "ca"), authority.certificate);
await writeFile(join(folder, "token"), administrator);
const basePort = await freePorts(2);
const cluster = new LocalCluster({
  ...{ nodes: 1, shards: 4, replicationFactor: 1, basePort, peerBasePort: basePort + 1 },
  ...{ dataDirectory: join(folder, "data"), fresh: true },
  flags: [
    ...[`--bootstrap-token-file=${folder}/token`, `--login-ca-file=${folder}/ca`],
    ...[`--login-issuer=own=${issuer}`, "--login-audience=bench"],
  ],
});
const url = `http://127.0.0.1:${basePort}`;

async function manage(method: string, path: string, json: object): Promise<string> {
  const headers = { authorization: `Bearer ${administrator}`, "content-type": "application/json" };
  const answer = await fetch(`${url}/v1/${path}`, { method, headers, body: JSON.stringify(json) });
  if (!answer.ok) {
    throw new Error(`${method} ${path}: ${await answer.text()}`);
  }
  return ((await answer.json()) as { token?: string }).token ?? "";
}

async function addUser(name: string): Promise<string> {
  await manage("PUT", `users/${name}`, { roles: ["all"] });
  return manage("POST", `users/${name}/tokens`, {});
}

/** Sends requests at `rate`, or as fast as it can. Each gets other digits for a `#` in `token`. */
async function load(token: string, workload: Workload, rate: number | null, time = seconds) {
  const [head, tail] = `Bearer ${token}`.split("#");
  const lua = `
local ffi = require("ffi"); ffi.cdef("int clock_gettime(int, long*);")
local clock, due, plain = ffi.new("long[2]"), nil, request
${rate === null ? "local " : ""}function delay()
  ffi.C.clock_gettime(1, clock)
  local now = tonumber(clock[0]) * 1e3 + tonumber(clock[1]) / 1e6
  due = due or now + ${workload === "mixed" ? 500 : 0} -- Lets the node accept the connections.
  due = math.max(due + 1000 / ${rate ?? 1}, now - 10)
  return math.max(0, math.floor(due - now))
end
function request()
  local token = "${head}"${tail === undefined ? "" : ` .. math.random(1e8, 999999999) .. "${tail}"`}
  headers.authorization, wrk.headers.authorization = token, token
  return plain()
end`;
  const connections = workload === "write" ? +values.connections : 32;
  const options = {
    ...{ workload, urls: [url], seconds: time, prefix: "k", keys: 100, valueBytes: 100 },
    ...{ connections, directory: await mkdtemp(`${folder}/`) },
    dialect: "flotilla",
  } as const;
  return runWrk(options, { lua, threads: 1 });
}

/** Runs a measurement while a flood runs, which begins a second earlier and ends one later. */
function beside(flood: (time: number) => ReturnType<typeof load>, measure: typeof flood) {
  return Promise.all([flood(seconds + 2), delay(1000).then(() => measure(seconds))]);
}

const figures = new Map<string, number[]>();
const record = (name: string, value: number): void =>
  void figures.set(name, [...(figures.get(name) ?? []), value]);

async function floods(calm: string, users: Readonly<Record<string, string>>): Promise<void> {
  const steady = () => load(calm, "mixed", 500);
  const alone = await steady();
  record("no flood: other user's p99, ms", alone.p99Ms);
  for (const [name, token] of Object.entries(users)) {
    const rate = name.includes("unpaced") ? null : 10 * limit;
    const [flood, other] = await beside((time) => load(token, "write", rate, time), steady);
    // The bucket is full at the start, which is worth one more second.
    const served =
      (flood.requests - flood.errors - (name === "no limit" ? 0 : limit)) / (seconds + 2);
    record(`${name}: sent / limit`, flood.requests / (seconds + 2) / limit);
    record(`${name}: served / limit`, served / limit);
    record(`${name}: other user's p99 / p99 without flood`, (other.p99Ms || NaN) / alone.p99Ms);
    record(`${name}: other user's failures`, other.errors);
  }
}

async function logins(calm: string, jwt: string, isJwtFirst: boolean): Promise<void> {
  const rates = new Map<string, number>();
  for (const token of isJwtFirst ? [jwt, calm] : [calm, jwt]) {
    rates.set(token, (await load(token, "read", null)).requestsPerSecond);
  }
  const [stored = 0, signed = 0] = [rates.get(calm), rates.get(jwt)];
  record("reads/s with a stored token", stored);
  record("reads/s with a JWT / with a stored token", signed / stored);
  // A huge JWT is just short enough to be checked. Every signature is new, and wrong.
  for (const [name, bytes] of Object.entries({ invalid: 400, huge: 10_000 })) {
    const forged = (await sign(bytes)).replace(/.{9}(?=.{20}$)/, "#");
    let rssMiB = 0;
    const look = () => (rssMiB = Math.max(rssMiB, usageOf(cluster.nodes[0]?.pid ?? 0).rssMiB));
    const timer = setInterval(look, 100);
    const [flood, valid] = await beside(
      (time) => load(forged, "read", null, time),
      () => load(jwt, "read", null),
    ).finally(() => clearInterval(timer));
    record(`${name} JWTs: refusals/s`, (flood.errors - flood.broken) / (seconds + 2));
    record(`${name} JWTs: accepted`, flood.requests - flood.errors + flood.broken);
    record(`${name} JWTs: p99 of refusals, ms`, flood.p99Ms);
    record(`${name} JWTs: node's peak memory, MiB`, rssMiB);
    record(`${name} JWTs: valid user's rate / rate alone`, valid.requestsPerSecond / signed);
    record(`${name} JWTs: valid user's failures`, valid.errors);
  }
}

try {
  await cluster.start();
  await cluster.ready(60_000);
  await manage("PUT", "roles/all", { grants: [{ prefix: "", permissions: ["read", "write"] }] });
  const [calm, jwt] = [await addUser("calm"), await sign(400)];
  const limited = await addUser("limited");
  const users = { limit: limited, "no limit": await addUser("free"), "limit, unpaced": limited };
  await manage("PUT", "users/limited/limit", { operations: limit });
  const claims = [{ name: "sub", value: "calm" }];
  await manage("POST", "users/calm/logins", { issuer: "own", claims });
  await load(calm, "write", null);
  await load(jwt, "mixed", null);
  await floods(calm, users).then(() => figures.clear());
  for (let round = 0; round < Number(values.rounds); round++) {
    await floods(calm, users);
    await logins(calm, jwt, round % 2 === 1);
  }
  const shown = (value: number): number => Number(value.toPrecision(3));
  console.log("| figure | median | rounds |\n| --- | ---: | --- |");
  for (const [name, all] of figures) {
    console.log(`| ${name} | ${shown(median(all))} | ${all.map(shown).join(" ")} |`);
  }
} finally {
  await cluster.stopAll();
  await rm(folder, { recursive: true, force: true });
}
