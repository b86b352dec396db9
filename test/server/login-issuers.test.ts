import assert from "node:assert/strict";
import { once } from "node:events";
import { glob, readFile, writeFile } from "node:fs/promises";
import https from "node:https";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { defaultConfig, readConfig } from "../../server/base/config/config.ts";
import { openVerifier } from "../../server/base/login/verifier.ts";
import { certificate } from "../diagnosis/certificates.ts";
import { newKey, startIssuer } from "./mock-issuer.ts";

async function start(context: TestContext, isKubernetes = false, loginAudience = "test") {
  const clock = { nowMs: Date.now() };
  const issuer = await startIssuer(context, () => clock.nowMs);
  await writeFile(join(issuer.folder, "token"), "own");
  const settings = defaultConfig({
    loginAudience,
    ...(isKubernetes
      ? { loginKubernetes: true, loginKubernetesUrl: issuer.url, loginKubernetesDir: issuer.folder }
      : { loginIssuer: new Map([["corp", issuer.url]]), loginCaFile: issuer.caFile }),
  });
  const log = { debug() {}, info() {}, warn() {}, error() {}, fatal() {} };
  const options = { log, wallClock: () => clock.nowMs, onChecked() {}, onFetched() {} };
  const open = () => openVerifier(settings, {}, options);
  const verifier = await open();
  const verify = async (...jwt: Parameters<typeof issuer.sign>) =>
    verifier.verify(await issuer.sign(...jwt), "client");
  /** Resolves to `ok`, or to the cause of the refusal. */
  const check = async (...jwt: Parameters<typeof issuer.sign>) => {
    const result = await verify(...jwt);
    return "cause" in result ? result.cause : "ok";
  };
  return { clock, issuer, open, verifier, verify, check };
}

/** Has the effect of NODE_USE_ENV_PROXY=1 and HTTPS_PROXY. */
async function useProxy(context: TestContext, listener: (socket: Socket) => void) {
  const proxy = createServer(listener).listen(0, "127.0.0.1");
  await once(proxy, "listening");
  const { globalAgent } = https;
  context.after(() => {
    https.globalAgent = globalAgent;
    proxy.close();
  });
  const proxyEnv = { HTTPS_PROXY: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}` };
  https.globalAgent = new https.Agent({ proxyEnv });
}

test("a JWT finds its key without a kid of its own, or of the key", async (context) => {
  const { clock, issuer, verify, check } = await start(context);
  const bare = newKey(undefined);
  const other = newKey(undefined);
  const twice = newKey("twice");
  const forEncryption = newKey("twice");
  Object.assign(forEncryption.jwk, { use: "enc" });
  issuer.keys = [other, bare, forEncryption, twice, twice];
  const keys = [bare, { ...bare, kid: "any" }, twice, forEncryption, newKey(undefined)];
  const results = await Promise.all(keys.map((key) => check({}, key)));
  assert.deepEqual(results, ["ok", "ok", "ok", "signature", "signature"]);
  assert.equal(await check({ aud: "other" }, bare), "audience");

  const logins = [await verify({}, bare), await verify({}, other)];
  issuer.keys = [bare];
  clock.nowMs = clock.nowMs + 30_000;
  await check({}, newKey("unknown"));
  assert.deepEqual(
    logins.map((login) => "isSigned" in login && login.isSigned()),
    [true, false],
  );
});

test("a new key under the old kid causes a fetch, and forgeries one in 30 s", async (context) => {
  const { clock, issuer, check } = await start(context);
  assert.equal(await check(), "ok");
  const renewed = newKey("first");
  issuer.keys = [renewed];
  issuer.requests = [];
  clock.nowMs = clock.nowMs + 30_000;
  assert.equal(await check({}, renewed), "ok");
  assert.deepEqual([await check(), await check()], ["signature", "signature"]);
  assert.equal(issuer.requests.length, 2);
  const next = newKey("next");
  issuer.keys.push(next);
  assert.equal(await check({}, next), "ok");
});

test("when Kubernetes renames its issuer, both names work for a day", async (context) => {
  const { clock, issuer, check } = await start(context, true);
  const iss = "https://renamed.invalid";
  assert.equal(await check(), "ok");
  issuer.discovery = { issuer: iss };
  assert.equal(await check({ iss }), "no_keys");
  assert.equal(await check({ iss }, newKey("foreign")), "issuer");
  clock.nowMs += 30_000;
  assert.deepEqual([await check({ iss }), await check()], ["ok", "ok"]);
  clock.nowMs += 86_400_000;
  assert.equal(await check({ iss }), "ok");
  clock.nowMs += 30_000;
  assert.equal(await check(), "issuer");
});

test("a key verifies if its key_ops include verify, also beside an unusable entry", async (context) => {
  const { issuer, check } = await start(context);
  const keys = [["sign", "verify"], ["verify", "encrypt"], ["verify"], ["encrypt"]].map((ops) => {
    const key = newKey(ops.join());
    return { ...key, jwk: { ...key.jwk, key_ops: ops } };
  });
  issuer.keys = keys;
  const results = () => Promise.all(keys.map((key) => check({}, key)));
  assert.deepEqual(await results(), ["ok", "ok", "ok", "signature"]);

  const other = await start(context);
  other.issuer.keys.push({ jwk: null } as never);
  assert.equal(await other.check(), "ok");
});

test("only a fetch after its arrival refuses the key of a JWT, whatever its iat", async (context) => {
  const { clock, issuer, verifier, check } = await start(context);
  const causeOf = async (token: string) =>
    ((await verifier.verify(token, "client")) as { cause?: string }).cause ?? "ok";
  for (const iat of [Math.floor(clock.nowMs / 1000) - 300, 1, undefined]) {
    clock.nowMs += 30_000;
    assert.equal(await check({ iat }, newKey("unknown")), "key");
    const fresh = newKey(`fresh ${iat}`);
    issuer.keys.push(fresh);
    const valid = await issuer.sign({ iat }, fresh);
    const forged = await issuer.sign({ iat }, newKey("unknown"));
    assert.deepEqual([await causeOf(valid), await causeOf(forged)], ["no_keys", "no_keys"]);
    clock.nowMs += 30_000;
    assert.deepEqual([await causeOf(valid), await causeOf(forged)], ["ok", "key"]);

    const renewed = newKey("first");
    issuer.keys = [renewed];
    assert.equal(await check({ iat }, renewed), "ok");
  }
});

test("a JWT needs one of several audiences", async (context) => {
  const { verifier, check } = await start(context, false, "test,api://store,");
  const audiences = ["test", ["a", "api://store"], "test,api://store,", "", "api"];
  const results = await Promise.all(audiences.map((aud) => check({ aud })));
  assert.deepEqual(results, ["ok", "ok", "audience", "audience", "audience"]);
  assert.match(verifier.facts()[0]?.terms ?? "", / for api:..store,test$/);
  const flags = readConfig(["--login-audience=a", "--login-audience=b"], {}, "");
  assert.partialDeepStrictEqual(flags, { config: { loginAudience: "a,b" } });
});

test("an API server without discovery leads to its flag", async (context) => {
  for (const isKubernetes of [true, false]) {
    const { issuer, verifier, check } = await start(context, isKubernetes);
    issuer.fault = (_, response) => response.writeHead(404).end();
    assert.equal(await check(), "no_keys");
    const failure = verifier.facts()[0]?.failure ?? "";
    assert.equal(/404.*--service-account-issuer is an https URL/.test(failure), isKubernetes);
  }
});

test("each projected token in the manual outlasts the grace period of its pod", async () => {
  const pages = await Array.fromAsync(glob("docs/*.md"));
  const texts = await Promise.all(pages.map((page) => readFile(page, "utf8")));
  const pods = texts.flatMap((it) => it.split("```")).filter((it) => /expirationSeconds:/.test(it));
  assert.ok(pods.length > 0);
  for (const pod of pods) {
    const seconds = (name: string) => Number(new RegExp(`${name}Seconds: (\\d+)`).exec(pod)?.[1]);
    assert.ok(seconds("expiration") >= 5 * (seconds("terminationGracePeriod") + 90), pod);
  }
});

test("the authority may be an intermediate one, and files may come from Windows", async (context) => {
  const { issuer, check } = await start(context, true);
  const root = await certificate("root", { isAuthority: true });
  const middle = await certificate("middle", { isAuthority: true, issuer: root });
  const { cert, key } = await certificate("issuer", { issuer: middle });
  issuer.server.setSecureContext({ cert, key });
  await writeFile(issuer.caFile, `\ufeff${middle.cert.replaceAll("\n", "\r\n  ")}`, "utf16le");
  await writeFile(join(issuer.folder, "token"), "\ufeffown\r\n", "utf16le");
  const document = { issuer: issuer.url, keys: issuer.keys.map(({ jwk }) => jwk) };
  issuer.fault = (_, response) => response.end(`\ufeff${JSON.stringify(document)}`);
  assert.equal(await check(), "ok");
  assert.equal(issuer.requests.at(-1), "/openid/v1/jwks Bearer own");
});

test("a node does not start with a file that has no authority", async (context) => {
  const { issuer, open } = await start(context);
  const { key, cert } = await certificate("other");
  for (const text of ["", key, cert.replace(/\n.*\n/, "\n")]) {
    await writeFile(issuer.caFile, text);
    await assert.rejects(open(), /--login-ca-file.*ca\.crt has (no|a damaged) certificate/);
  }
});

test("the proxy of the process is for issuers, but not for the API server", async (context) => {
  await useProxy(context, (socket) => socket.resume().end("HTTP/1.1 403 Forbidden\r\n\r\n"));
  const corp = await start(context);
  const kubernetes = await start(context, true);
  assert.deepEqual([await corp.check(), await kubernetes.check()], ["no_keys", "ok"]);
});

test("a fetch ends at its deadline, also in a tunnel that has stalled", async (context) => {
  const deadline = new AbortController();
  context.mock.method(AbortSignal, "timeout", () => deadline.signal);
  await useProxy(context, (socket) => {
    context.after(() => socket.destroy());
    socket.once("data", () => {
      socket.once("data", () => deadline.abort()).write("HTTP/1.1 200 OK\r\n\r\n");
    });
  });
  const { verify } = await start(context);
  assert.match(JSON.stringify(await verify()), /no answer in 5 s/);
});

test("an unknown authority leads to the node's own setting", async (context) => {
  const { issuer, verify } = await start(context);
  await writeFile(issuer.caFile, (await certificate("other")).cert);
  assert.match(JSON.stringify(await verify()), /certificate; check the authorities of --login-ca/);
});
