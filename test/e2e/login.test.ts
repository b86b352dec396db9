import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { readFile, writeFile } from "node:fs/promises";
import type { RequestListener } from "node:http";
import { connect } from "node:http2";
import { request } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { decodeJwt, SignJWT, UnsecuredJWT } from "jose";
// @ts-expect-error The package has no types.
import Provider from "oidc-provider";
import { callOnce, frameOf } from "../etcd/raw-calls.ts";
import { newKey, serveHttps } from "../server/mock-issuer.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";

const first = "first-token-".repeat(4);
const bearer = (token: string) => ({ authorization: `Bearer ${token}` });

/** Starts an issuer. Its client `brief` gets JWTs for one second, and all have 230 groups. */
async function startProvider(context: TestContext) {
  let listener: RequestListener = () => {};
  const server = await serveHttps(context, (...both) => listener(...both));
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const groups = Array.from({ length: 230 }, (_, at) => String(at).padStart(36, "0"));
  listener = new Provider(server.url, {
    jwks: { keys: [privateKey.export({ format: "jwk" })] },
    clients: ["checkout", "brief", "stranger"].map((client_id) => ({
      client_id,
      client_secret: "secret",
      grant_types: ["client_credentials"],
      redirect_uris: [],
      response_types: [],
    })),
    extraTokenClaims: () => ({ groups }),
    ttl: {
      ClientCredentials: (_: never, it: { clientId: string }) =>
        it.clientId === "brief" ? 1 : 600,
    },
    features: {
      devInteractions: { enabled: false },
      clientCredentials: { enabled: true },
      resourceIndicators: {
        getResourceServerInfo: (_: never, resource: string) => ({
          scope: "",
          audience: resource.replace("urn:", ""),
          accessTokenFormat: "jwt",
        }),
      },
    },
  }).callback();
  const issue = async (client: string, audience = "test"): Promise<string> => {
    const headers = { "content-type": "application/x-www-form-urlencoded" };
    const options = { method: "POST", ca: server.cert, auth: `${client}:secret`, headers };
    const sent = request(`${server.url}/token`, options);
    sent.end(`grant_type=client_credentials&resource=urn:${audience}`);
    const answer = JSON.parse(await text((await once(sent, "response"))[0]));
    return answer.access_token ?? assert.fail(JSON.stringify(answer));
  };
  return { ...server, issue };
}

async function call(token: string, url: string, method = "GET", body?: object) {
  const headers = { ...bearer(token), "content-type": "application/json" };
  const answer = await fetch(url, { method, headers, ...(body && { body: JSON.stringify(body) }) });
  const text = await answer.text();
  return { status: answer.status, text, json: () => JSON.parse(text) };
}

test("clients log in with the JWTs of a real issuer", async (context) => {
  const provider = await startProvider(context);
  const [tokenFile, auditFile] = [join(provider.folder, "token"), join(provider.folder, "audit")];
  await writeFile(tokenFile, first);
  const { cluster, urls, lines } = await startCluster(context, {
    nodes: 2,
    shards: 1,
    etcdBasePorts: { default: await freePorts(2) },
    flags: [
      `--bootstrap-token-file=${tokenFile}`,
      `--audit-log=${auditFile}`,
      "--audit-data",
      "--log-requests",
      `--login-issuer=corp=${provider.url}`,
      `--login-ca-file=${provider.caFile}`,
      "--login-audience=test",
    ],
  });
  const [url = "", etcd = ""] = [urls[0], cluster.nodes[0]?.etcd["default"]];
  const manage = async (method: string, path: string, body: object, token = first) => {
    const answer = await call(token, `${url}/v1/${path}`, method, body);
    assert.ok(answer.status < 300, answer.text);
    return answer.json();
  };
  const grants = [{ prefix: "", permissions: ["read", "write", "watch"] }];
  await manage("PUT", "roles/shop", { grants });
  await manage("PUT", "users/shop", { roles: ["shop"] });
  for (const value of ["checkout", "brief"]) {
    await manage("POST", "users/shop/logins", { issuer: "corp", claims: [{ name: "sub", value }] });
  }
  await manage("PUT", "users/root", { roles: ["admin"] });
  const { token: root } = await manage("POST", "users/root/tokens", {});
  const [token, brief] = [await provider.issue("checkout"), await provider.issue("brief")];
  const signal = AbortSignal.timeout(30_000 + limits.settleMs);
  const watched = Array.fromAsync(readEvents(`${url}/v1/watch?prefix=w`, bearer(brief), signal));
  const claims = decodeJwt(token);
  const wrong = [
    await provider.issue("stranger"),
    await provider.issue("checkout", "another"),
    `${token.slice(0, token.lastIndexOf("."))}${brief.slice(brief.lastIndexOf("."))}`,
    new UnsecuredJWT(claims).encode(),
    await new SignJWT(claims).setProtectedHeader({ alg: "HS256" }).sign(Buffer.alloc(32)),
  ];
  const frame = frameOf("PutRequest", { key: Buffer.from("a") });
  const put = (sent: string) => {
    const session = connect(etcd);
    return callOnce(session, "KV/Put", frame, { token: sent }).finally(() => session.close());
  };
  const authenticate = async (password: string) =>
    (await call("", `${etcd}/v3/auth/authenticate`, "POST", { name: "any", password })).json();

  await context.test("on each node, and on both kinds of ports", async () => {
    assert.ok(token.length > 12_000);
    for (const each of urls) {
      assert.equal((await call(token, `${each}/v1/kv/a`, "PUT", {})).status < 300, true);
    }
    const { user, login } = (await call(token, `${url}/v1/access`)).json();
    const expires_at = new Date(1000 * (claims.exp ?? 0)).toISOString();
    assert.deepEqual([user, login], ["shop", { issuer: "corp", subject: "checkout", expires_at }]);
    assert.match(await put((await authenticate(await provider.issue("checkout"))).token), /^0/);
    for (const each of wrong) {
      assert.equal((await call(each, `${url}/v1/kv/a`)).status, 401);
      assert.match(await put(each), /invalid auth token/);
      assert.match((await authenticate(each)).message, /authentication failed/);
    }
  });

  await context.test("with the issuer down, until they expire", async () => {
    const unused = await provider.issue("checkout");
    provider.stop();
    const rotated = await new SignJWT(claims)
      .setProtectedHeader({ alg: "ES256", kid: "next" })
      .sign(newKey("next").privateKey);
    assert.equal((await call(rotated, `${url}/v1/kv/a`)).json().code, "login_unavailable");
    assert.match((await call(root, `${urls[1]}/v1/health`)).text, /issuer_unreachable/);
    await manage("PUT", "roles/unrelated", { grants }, root);
    for (const each of [token, unused]) {
      assert.equal((await call(each, `${url}/v1/kv/a`)).status, 200);
    }
    assert.match((await watched).at(-1)?.data ?? "", /"unauthenticated"/);
    assert.ok(Date.now() >= 1000 * (decodeJwt(brief).exp ?? Infinity));
    assert.equal((await call(brief, `${url}/v1/kv/a`)).status, 401);
    const { text } = await call(root, `${url}/metrics`);
    assert.match(text, /login_checks_total\{result="audience"\} 3/);
    assert.match(text, /issuer_fetches_total\{issuer="corp",result="failed"\}/);
  });

  await context.test("the logs have causes and subjects, and no JWT", async () => {
    const audited = await readFile(auditFile, "utf8");
    assert.match(audited, /"user":"shop","issuer":"corp","subject":"checkout"/);
    assert.match(lines.join("\n"), /refused a JWT.*no_rule.*stranger/);
    assert.doesNotMatch(audited + lines.join("\n"), /eyJ\w{8}/);
  });

  await context.test("a node starts without its issuer, and admits the administrator", async () => {
    await cluster.kill("n1");
    await cluster.restart("n1");
    await cluster.ready(limits.settleMs);
    const read = (sent: string) => call(sent, `${url}/v1/kv/a`);
    await eventually(
      "a read",
      limits.settleMs,
      async () => (await read(root)).status === 200 || null,
    );
    assert.equal((await read(token)).status, 503);
    assert.match(await put(token), /^14/);
  });
});
