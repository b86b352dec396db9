/** Puts nginx and a login with JWTs between the workers of `bad-jobs.ts` and the nodes. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { rename, writeFile } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import type { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import { shippedConfig, startProxy } from "../ops/support/proxies.ts";
import { startIssuer } from "../server/mock-issuer.ts";
import type { Owner } from "../support/temporary.ts";

/** Time for which nodes accept a JWT. Its `exp` is earlier, because they tolerate 30 s more. */
export const jwtMs = 10_000;
const toleranceMs = 30_000;
const renewMs = 1000;

/** Starts an issuer, which keeps a fresh JWT in `jwtFile` unless it is away. */
export async function startFront(owner: Owner) {
  const issuer = await startIssuer(owner, Date.now);
  const adminToken = randomBytes(32).toString("hex");
  const adminFile = join(issuer.folder, "administrator");
  const jwtFile = join(issuer.folder, "jwt");
  await writeFile(adminFile, adminToken);
  const renew = async (): Promise<void> => {
    const exp = Math.ceil((Date.now() + jwtMs - toleranceMs) / 1000);
    const next = `${jwtFile}.${randomBytes(4).toString("hex")}`;
    await writeFile(next, await issuer.sign({ iat: exp - 600, exp }));
    await rename(next, jwtFile);
  };
  const renewing = setInterval(() => void (issuer.fault === null && renew()), renewMs);
  owner.after(() => clearInterval(renewing));
  // Clients would go around the proxy if they could reach the address that nodes advertise.
  const wall = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  await once(wall, "listening");
  owner.after(() => wall.close());
  return {
    adminToken,
    jwtFile,
    nodeFlags: [
      `--bootstrap-token-file=${adminFile}`,
      `--login-issuer=corp=${issuer.url}`,
      `--login-ca-file=${issuer.caFile}`,
      "--login-audience=test",
      `--http-advertise=127.0.0.1:${(wall.address() as AddressInfo).port}`,
      "--http-trusted-proxies=127.0.0.1",
    ],
    /** Gives the JWTs their rights, and starts nginx. Returns its URL. */
    async open({ nodes }: LocalCluster): Promise<string> {
      const headers = { authorization: `Bearer ${adminToken}`, "content-type": "application/json" };
      const grants = [{ prefix: "", permissions: ["read", "write", "lock"] }];
      for (const [method, path, body] of [
        ["PUT", "roles/worker", { grants }],
        ["PUT", "users/worker", { roles: ["worker"] }],
        [
          "POST",
          "users/worker/logins",
          { issuer: "corp", claims: [{ name: "sub", value: "ann" }] },
        ],
      ] as const) {
        const request = { method, headers, body: JSON.stringify(body) };
        const answer = await fetch(`${nodes[0]?.url}/v1/${path}`, request);
        assert.ok(answer.ok, await answer.text());
      }
      await renew();
      const ports = nodes.map(({ url }) => Number(new URL(url).port));
      return startProxy(owner, "nginx", await shippedConfig("nginx", ports));
    },
    /** Nodes get no more keys, and workers no more JWTs. */
    leave(): void {
      issuer.fault = (request) => request.socket.destroy();
    },
    async comeBack(): Promise<void> {
      issuer.fault = null;
      await renew();
    },
  };
}

/** The result of `startFront`. */
export type Front = Awaited<ReturnType<typeof startFront>>;
