import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import type { RequestListener } from "node:http";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { decodeJwt, SignJWT, UnsecuredJWT } from "jose";
import type { ForwardRequest } from "../../cluster/multiraft/interfaces/transport.ts";
import { metaShard } from "../../cluster/types.ts";
import { AuditLog } from "../../server/base/access/audit-log.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import { defaultConfig, readConfig } from "../../server/base/config/config.ts";
import type { LoginSettings } from "../../server/base/config/login.ts";
import { openVerifier } from "../../server/base/login/verifier.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { Identities } from "../../server/protocols/etcd/identities.ts";
import { ClientRights } from "../../server/routing/client-rights.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";
import { MemoryAccess } from "./memory-access.ts";
import { newKey, startIssuer } from "./mock-issuer.ts";
import { startServer } from "./support.ts";

type Issuer = Awaited<ReturnType<typeof startIssuer>>;
type Line = Readonly<Record<string, unknown>>;

const until = (what: string, isTrue: () => boolean) =>
  eventually(what, limits.stepMs, () => Promise.resolve(isTrue() || null));

/** Starts a node in which the subject `ann` of the issuer `corp` is the user `shop`. */
async function start(
  context: TestContext,
  settingsOf?: (issuer: Issuer) => Partial<LoginSettings>,
) {
  const seen = { nowMs: Date.now(), questions: 0, results: [] as string[], fetches: 0 };
  const wallClock = () => seen.nowMs;
  const issuer = await startIssuer(context, wallClock);
  const lines: Line[] = [];
  const audited: string[] = [];
  const write = (fields: object) => void lines.push({ ...fields });
  const settings = defaultConfig({
    loginAudience: "test",
    ...(settingsOf?.(issuer) ?? {
      loginIssuer: new Map([["corp", issuer.url]]),
      loginCaFile: issuer.caFile,
    }),
  });
  const log = { debug: write, info: write, warn: write, error: write, fatal: write };
  const onChecked = (result: string) => seen.results.push(result);
  const onFetched = () => (seen.fetches += 1);
  const verifier = await openVerifier(settings, {}, { log, wallClock, onChecked, onFetched });
  const confirm = () => Promise.resolve((seen.questions += 1) > 0);
  const access = new MemoryAccess({ verifier, wallClock, confirm });
  const output = { write: (line: string) => void audited.push(line), flush: async () => {} };
  const audit = new AuditLog({ output, withData: true, onDenied() {}, timers: systemTimers });
  context.after(() => audit.close());
  const listen = async () => {
    const server = await startServer(settings, { access: access.control, audit });
    context.after(() => server.close());
    return { server, url: (await server.listen()).url };
  };
  let serving: ReturnType<typeof listen> | undefined;
  const serve = () => (serving ??= listen());
  const rule = (user: string, claims: Record<string, string>, name = "corp") => {
    const pairs = Object.entries(claims).map(([name, value]) => ({ name, value }));
    access.change({ type: "add_login", user, issuer: name, claims: pairs });
  };
  access.administrator("root");
  access.grant("shop", [["", "read", "write", "watch"]]);
  rule("shop", { sub: "ann" });
  const identities = new Identities(access.control, audit, "n");
  /** Resolves to the user of a token on a port of etcd, or to the code of its refusal. */
  const etcd = async (token: string, client = "10.0.0.1") => {
    const credentials = { token, certified: null };
    const call = { client };
    const found =
      identities.known(credentials) ?? (await identities.confirmed(credentials, call as never));
    return found instanceof ServiceError ? found.code : found.user;
  };
  /** The same for HTTP. */
  const http = async (token: string, path = "/v1/access") => {
    const { url } = await serve();
    const answer = await fetch(url + path, { headers: { authorization: `Bearer ${token}` } });
    const body = (await answer.json()) as Line;
    assert.ok(!JSON.stringify(body).includes(token));
    return body["user"] ?? body["code"];
  };
  /** Lets time pass, and waits for the fetch that is then due. */
  const refresh = (afterMs = 600_000) => {
    const before = seen.fetches;
    seen.nowMs += afterMs;
    verifier.tick();
    return until("a fetch", () => seen.fetches > before);
  };
  const parts = { issuer, verifier, access, serve, seen, lines, audited };
  return { ...parts, rule, etcd, http, refresh };
}

test("a wrong JWT is refused on both kinds of ports, and the log has only its cause", async (context) => {
  const { issuer, access, seen, lines, audited, rule, http, etcd } = await start(context);
  const good = await issuer.sign();
  const claims = decodeJwt(good);
  const now = Math.floor(seen.nowMs / 1000);
  const symmetric = new SignJWT(claims).setProtectedHeader({ alg: "HS256", kid: "first" });
  access.grant("ops", []);
  rule("ops", { groups: "platform" });
  rule("shop", { sub: "bob" }, "other");
  const cases = [
    ["issuer", await issuer.sign({ iss: `${issuer.url}/` })],
    ["audience", await issuer.sign({ aud: ["another", "test2"] })],
    ["audience", await issuer.sign({ aud: undefined })],
    ["signature", await issuer.sign({}, newKey("first"))],
    ["key", await issuer.sign({}, newKey("unknown"))],
    ["time", await issuer.sign({ exp: now - 31 })],
    ["time", await issuer.sign({ exp: undefined })],
    ["time", await issuer.sign({ nbf: now + 300 })],
    ["algorithm", new UnsecuredJWT(claims).encode()],
    ["algorithm", await symmetric.sign(Buffer.from(JSON.stringify(issuer.keys[0]?.jwk)))],
    ["malformed", "not.a.jwt"],
    ["malformed", await issuer.sign({ filler: "x".repeat(11_000) })],
    ["two_users", await issuer.sign({ groups: ["sales", "platform"] })],
    ["no_rule", await issuer.sign({ sub: "bob" })],
  ] as const;
  for (const [cause, token] of cases) {
    const questions = seen.questions;
    const logged = lines.length;
    // An unknown key is final only after a fetch, and fetches are 30 s apart.
    seen.nowMs += cause === "key" ? 30_000 : 1000;
    assert.deepEqual([await http(token), await etcd(token)], Array(2).fill("unauthenticated"));
    assert.deepEqual(
      lines.slice(logged).map((line) => line["cause"]),
      [cause],
    );
    assert.equal(seen.questions > questions, cause === "two_users" || cause === "no_rule", cause);
    assert.ok(!JSON.stringify([lines, audited]).includes(token.slice(-40)));
  }
  assert.deepEqual([await http(good), await etcd(good)], ["shop", "shop"]);
  assert.equal(await http(good, "/v1/users"), "forbidden");
  assert.match(audited.at(-1) ?? "", /"user":"shop","issuer":"corp","subject":"ann"/);
  assert.deepEqual(
    seen.results.filter((it) => it === "accepted"),
    ["accepted"],
  );
});

test("all claims of a rule must match exactly, in a list one member", async (context) => {
  const { issuer, access, rule, etcd } = await start(context);
  access.grant("ops", []);
  rule("ops", { groups: "platform", verified: "true", level: "3" });
  const user = async (changes: object) =>
    etcd(
      await issuer.sign({
        sub: "x",
        groups: ["a", "platform"],
        verified: true,
        level: 3,
        ...changes,
      }),
    );
  assert.deepEqual([await user({}), await user({ groups: "platform" })], ["ops", "ops"]);
  for (const changes of [{ groups: "a platform" }, { groups: [["platform"]] }, { level: null }]) {
    assert.equal(await user(changes), "unauthenticated");
  }
});

test("a rule names a nested claim with dots, and a name may contain dots", async (context) => {
  const { issuer, rule, etcd } = await start(context);
  rule("shop", { "kubernetes.io.pod.labels": "a" });
  const user = async (claims: object) => etcd(await issuer.sign({ sub: "x", ...claims }));
  const nested = { "kubernetes.io": { pod: { labels: ["a", "b"] } } };
  assert.equal(await user(nested), "shop");
  for (const claims of [
    { ...nested, "kubernetes.io.pod.labels": "b" },
    { "kubernetes.io": { pod: { labels: { a: "a" } } } },
    { "kubernetes.io": { pod: [{ labels: "a" }] } },
    { "kubernetes.io": { pod: null }, labels: "a" },
  ]) {
    assert.equal(await user(claims), "unauthenticated");
  }
});

test("a JWT of 13 KB fits beside a long key, and as a password", async (context) => {
  const { issuer, serve, http } = await start(context);
  const { url } = await serve();
  const token = await issuer.sign({ groups: Array(250).fill("g".repeat(36)) });
  assert.ok(token.length > 13_000);
  assert.equal(await http(token, `/v1/kv/${"%C3%A4".repeat(512)}`), "not_found");
  const authorization = `Basic ${Buffer.from(`any:${token}`).toString("base64")}`;
  const answer = await fetch(`${url}/v1/terraform/state`, { headers: { authorization } });
  assert.equal(((await answer.json()) as Line)["code"], "not_found");
});

type Started = Awaited<ReturnType<typeof start>>;

function deleteRule({ access }: Started): void {
  const id = access.control.state.users.get("shop")?.logins?.[0]?.id ?? 0;
  access.change({ type: "delete_login", user: "shop", id });
}

const endings: Record<string, (node: Started) => unknown> = {
  "its JWT expires": ({ seen }) => (seen.nowMs += 630_000),
  "its rule is deleted": deleteRule,
  "its rule goes to another user": (node) => {
    deleteRule(node);
    node.rule("root", { sub: "ann" });
  },
  "the issuer withdraws the key": ({ issuer, refresh }) => {
    issuer.keys = [newKey("first")];
    return refresh();
  },
};

for (const [how, end] of Object.entries(endings)) {
  test(`a watch survives a change of other roles, and ends when ${how}`, async (context) => {
    const node = await start(context);
    const { issuer, access, serve } = node;
    const { server, url } = await serve();
    const token = await issuer.sign();
    const headers = { authorization: `Bearer ${token}` };
    const signal = AbortSignal.timeout(limits.settleMs);
    const events = Array.fromAsync(readEvents(`${url}/v1/watch?prefix=a`, headers, signal));
    await until("the watch", () => server.keyspace.callLimits.load.watchers === 1);
    const before = access.control.principalOf(token) ?? assert.fail();
    access.grant("unrelated", []);
    const after = access.control.renewed(before) ?? assert.fail();
    assert.equal(access.control.renewed(after), after);
    await end(node);
    assert.match((await events).at(-1)?.data ?? "", /"unauthenticated"/);
    assert.deepEqual([access.control.renewed(before), access.control.renewed(after)], [null, null]);
  });
}

test("a leader refuses a forwarded request whose rule is deleted, and sees no JWT", async (context) => {
  const node = await start(context);
  const { issuer, access, etcd } = node;
  const token = await issuer.sign();
  await etcd(token);
  const rights = new ClientRights(access.control);
  const client = rights.describe(access.control.principalOf(token) ?? assert.fail());
  assert.match(client, /^\d+ user -\d+ shop$/);
  const holds = () => rights.holds({ client, shard: metaShard } as ForwardRequest);
  node.rule("shop", { sub: "bob" });
  assert.equal(holds(), true);
  deleteRule(node);
  assert.equal(holds(), false);
});

test("keys rotate, and a flood of unknown keys causes one fetch in 30 s", async (context) => {
  const { issuer, seen, etcd, refresh } = await start(context);
  await refresh();
  const second = newKey("second");
  const third = newKey("third");
  issuer.keys.push(second);
  const flood = await Promise.all(
    Array.from({ length: 50 }, (_, at) => issuer.sign({}, { ...second, kid: `k${at}` })),
  );
  const answers = await Promise.all(
    [await issuer.sign({}, second), ...flood].map((it) => etcd(it)),
  );
  assert.deepEqual(answers, ["shop", ...flood.map(() => "unauthenticated")]);
  issuer.keys.push(third);
  const early = await issuer.sign({}, third);
  assert.deepEqual([await etcd(early), seen.fetches], ["login_unavailable", 2]);
  seen.nowMs += 30_000;
  assert.deepEqual([await etcd(early), seen.fetches], ["shop", 3]);
});

test("an outage keeps the keys for a day, and known JWTs until they expire", async (context) => {
  const { issuer, verifier, access, seen, http, refresh } = await start(context);
  const known = await issuer.sign({ exp: Math.floor(seen.nowMs / 1000) + 2 * 86_400 });
  assert.equal(await http(known), "shop");
  issuer.fault = (_, response) => response.writeHead(500).end();
  await refresh(86_000_000);
  assert.equal(await http(await issuer.sign()), "shop");
  assert.match(verifier.facts()[0]?.failure ?? "", /status 500/);
  await refresh();
  const tokens = [await issuer.sign(), known, access.tokenOf("root")];
  const answers = await Promise.all(tokens.map((token) => http(token)));
  assert.deepEqual(answers, ["login_unavailable", "shop", "root"]);
  issuer.fault = null;
  await refresh(30_000);
  assert.deepEqual([await http(await issuer.sign()), verifier.facts()[0]?.failure], ["shop", ""]);
});

test("a node takes no keys from a wrong answer", async (context) => {
  const { issuer, verifier, etcd, refresh } = await start(context);
  const cases: readonly [RegExp, object, RequestListener?][] = [
    [/names the issuer/, { issuer: `${issuer.url}/other` }],
    [/no jwks_uri with https/, { jwks_uri: issuer.url.replace("https", "http") }],
    [/status 302/, {}, (_, it) => it.writeHead(302, { location: `${issuer.url}/moved` }).end()],
    [/exceeds 1 MiB/, {}, (_, it) => it.write(" ".repeat(2 ** 20 + 1))],
    [/not JSON/, {}, (_, it) => it.end("<html>")],
    [/names the issuer undefined/, {}, (_, it) => it.end("null")],
  ];
  for (const [failure, discovery, fault = null] of cases) {
    Object.assign(issuer, { discovery, fault });
    await refresh();
    assert.match(verifier.facts()[0]?.failure ?? "", failure);
    assert.equal(await etcd(await issuer.sign()), "login_unavailable");
  }
  assert.ok(issuer.requests.every((it) => it === "/.well-known/openid-configuration"));
  const distrustful = await start(context, ({ url }) => ({
    loginIssuer: new Map([["corp", url]]),
  }));
  await distrustful.refresh();
  assert.match(distrustful.verifier.facts()[0]?.failure ?? "", /self.signed/);
});

test("a flood of forged JWTs displaces neither known JWTs nor other clients", async (context) => {
  const { issuer, seen, lines, etcd } = await start(context);
  const known = await issuer.sign();
  const fresh = await issuer.sign();
  const forger = newKey("first");
  await etcd(known);
  const forged = await Promise.all(
    Array.from({ length: 200 }, (_, jti) => issuer.sign({ jti }, forger)),
  );
  const questions = seen.questions;
  const flood = Promise.all(forged.map((token) => etcd(token)));
  assert.deepEqual(await Promise.all([etcd(known), etcd(fresh, "10.0.0.2")]), ["shop", "shop"]);
  const answers = await flood;
  assert.equal(answers.filter((code) => code === "unauthenticated").length, 128);
  assert.equal(answers.filter((code) => code === "login_unavailable").length, 72);
  assert.deepEqual([lines.length, seen.questions], [2, questions]);
  assert.equal(await etcd(await issuer.sign()), "shop");
});

test("white space does not make new JWTs of a valid one", async (context) => {
  const { issuer, etcd } = await start(context);
  const token = await issuer.sign();
  assert.equal(await etcd(`${token.slice(0, -9)} ${token.slice(-9)}`), "unauthenticated");
});

test("the remembered JWTs have a limited size", async (context) => {
  const { issuer, verifier, etcd } = await start(context);
  const token = await issuer.sign();
  await etcd(token);
  const login = verifier.known(token) ?? assert.fail();
  for (const [count, size] of [
    [10_000, 10],
    [2048, 8192],
  ] as const) {
    for (let at = 0; at < count; at++) {
      verifier.accept(String(at).padEnd(size, "."), login);
    }
    assert.deepEqual([verifier.known(token), await etcd(token)], [undefined, "shop"]);
  }
});

test("the keys of Kubernetes come from the API server, with the newest token", async (context) => {
  const { issuer, rule, http, refresh } = await start(context, ({ url, folder }) => ({
    loginKubernetes: true,
    loginKubernetesUrl: url,
    loginKubernetesDir: folder,
  }));
  const iss = "https://cluster.invalid";
  issuer.discovery = { issuer: iss };
  rule("shop", { sub: "ann" }, "kubernetes");
  assert.equal(await http(await issuer.sign({ iss })), "login_unavailable");
  for (const own of ["one", "two"]) {
    await writeFile(join(issuer.folder, "token"), `${own}\n`);
    await refresh();
    assert.equal(issuer.requests.at(-1), `/openid/v1/jwks Bearer ${own}`);
  }
  assert.equal(await http(await issuer.sign({ iss })), "shop");
  assert.equal(await http(await issuer.sign()), "unauthenticated");
  await assert.rejects(
    start(context, () => ({ loginKubernetes: true })),
    /runs in no pod/,
  );
});

test("the rules of both names apply if Kubernetes is also an OIDC issuer", async (context) => {
  const { issuer, verifier, seen, rule, etcd } = await start(context, ({ url, ...files }) => ({
    loginIssuer: new Map([["corp", url]]),
    loginCaFile: files.caFile,
    loginKubernetes: true,
    loginKubernetesUrl: url,
    loginKubernetesDir: files.folder,
  }));
  await writeFile(join(issuer.folder, "token"), "own");
  verifier.tick();
  await until("both fetches", () => seen.fetches === 2);
  rule("root", { sub: "bob" }, "kubernetes");
  assert.equal(await etcd(await issuer.sign()), "shop");
  assert.equal(await etcd(await issuer.sign({ sub: "bob" })), "root");
});

test("an issuer needs https, an audience, and a name and a URL of its own", () => {
  const read = (...issuers: string[]) =>
    readConfig(["--login-audience=a", ...issuers.map((it) => `--login-issuer=${it}`)], {}, "").type;
  assert.equal(read("a=https://a.invalid", "b=https://a.invalid/b"), "config");
  for (const other of [
    "b=http://b.invalid",
    "a=https://b.invalid",
    "b=https://a.invalid",
    "kubernetes=https://b.invalid",
    "https://b.invalid",
    "-b=https://b.invalid",
  ]) {
    assert.equal(read("a=https://a.invalid", other), "errors", other);
  }
  assert.match(JSON.stringify(readConfig(["--login-kubernetes"], {}, "")), /need --login-audience/);
});
