import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";

const firstToken = "the first administrator's token, 32+".replaceAll(/[ ,']/g, "-");
const writersPerUser = 2;

/** Sends a request and returns its status with its JSON answer. */
async function call(token: string | null, url: string, method = "GET", body?: object | string) {
  const response = await fetch(url, {
    method,
    headers: {
      ...(token === null ? {} : { authorization: `Bearer ${token}` }),
      ...(typeof body === "object" ? { "content-type": "application/json" } : {}),
    },
    ...(body === undefined ? {} : { body: typeof body === "object" ? JSON.stringify(body) : body }),
  });
  return { status: response.status, text: await response.text() };
}

async function must(token: string, url: string, method: string, body?: object): Promise<string> {
  const { status, text } = await call(token, url, method, body);
  assert.ok(status < 300, `${method} ${url}: ${status} ${text}`);
  return text;
}

async function newToken(admin: string, url: string, user: string) {
  const text = await must(admin, `${url}/v1/users/${user}/tokens`, "POST", {});
  return JSON.parse(text) as { readonly id: string; readonly token: string };
}

async function startSecured(context: TestContext) {
  const flags: string[] = [];
  const started = await startCluster(context, {
    flags,
    prepare: async (directory) => {
      const path = join(directory, "token");
      await writeFile(path, `${firstToken}\n`);
      flags.push("--bootstrap-token-file", path, "--audit-log", join(directory, "audit.log"));
    },
  });
  const [url = ""] = started.urls;
  for (const each of started.urls) {
    assert.equal((await call(null, `${each}/v1/kv/a`)).status, 401);
    assert.equal((await call(null, `${each}/livez`)).status, 200);
  }
  await must(firstToken, `${url}/v1/users/root`, "PUT", { roles: ["admin"] });
  const root = await newToken(firstToken, url, "root");
  return { ...started, flags, url, root: root.token };
}

type Secured = Awaited<ReturnType<typeof startSecured>>;

test("With access control,", async (context) => {
  const secured = await startSecured(context);
  await context.test("all tokens are replaced under load, and no request fails", (inner) =>
    replaceTokens(inner, secured),
  );
  await context.test("users survive a restart, and a lost administrator is replaced", () =>
    recoverAdministrator(secured),
  );
});

async function replaceTokens(context: TestContext, { urls, url, root }: Secured): Promise<void> {
  // Every node accepts the new administrator's token at once, and no longer accepts the first
  // token.
  for (const each of urls) {
    assert.equal((await call(root, `${each}/v1/users`)).status, 200);
    assert.equal((await call(firstToken, `${each}/v1/users`)).status, 401);
  }
  const tokens = new Map<string, { readonly id: string; readonly token: string }>();
  for (const user of ["ann", "bob", "eve"]) {
    const grants = [{ prefix: `${user}/`, permissions: ["read", "write"] }];
    await must(root, `${url}/v1/roles/${user}`, "PUT", { grants });
    await must(root, `${url}/v1/users/${user}`, "PUT", { roles: [user] });
    tokens.set(user, await newToken(root, url, user));
  }
  const failures: string[] = [];
  const counts = new Map<string, number>();
  let isOver = false;
  context.after(() => void (isOver = true));
  const write = async (user: string, writer: number): Promise<void> => {
    const name = `${user}/${writer}`;
    for (let count = 1; !isOver; count++) {
      const node = urls[(count + writer) % urls.length] ?? url;
      const { status, text } = await call(
        tokens.get(user)?.token ?? "",
        `${node}/v1/kv/${name}`,
        "PUT",
        "x",
      );
      if (status >= 300) {
        failures.push(`${name}: ${status} ${text}`);
      }
      counts.set(name, count);
      await delay(1);
    }
  };
  const names = [...tokens.keys()].flatMap((user) =>
    Array.from({ length: writersPerUser }, (_, writer) => [user, writer] as const),
  );
  const writing = names.map(([user, writer]) => write(user, writer));
  for (let round = 0; round < 3; round++) {
    for (const [user, old] of [...tokens]) {
      const admin = urls[round] ?? url;
      tokens.set(user, await newToken(root, admin, user));
      // Requests with the old token may still be in flight. Wait until each writer has received an
      // answer to a request with the new token.
      for (let writer = 0; writer < writersPerUser; writer++) {
        const before = counts.get(`${user}/${writer}`) ?? 0;
        while ((counts.get(`${user}/${writer}`) ?? 0) < before + 2) {
          await delay(5);
        }
      }
      await must(root, `${admin}/v1/users/${user}/tokens/${old.id}`, "DELETE");
      assert.equal((await call(old.token, `${admin}/v1/kv/${user}/0`)).status, 401);
    }
  }
  isOver = true;
  await Promise.all(writing);
  const sum = [...counts.values()].reduce((total, count) => total + count, 0);
  context.diagnostic(`9 tokens replaced during ${sum} writes, ${failures.length} of them failed`);
  assert.deepEqual(failures, []);
}

async function recoverAdministrator(secured: Secured): Promise<void> {
  const { cluster, directory, flags, lines, urls, url, root } = secured;
  await cluster.stopAll();
  flags.push("--recover-administrator");
  await cluster.restart("n1");
  flags.pop();
  await cluster.restart("n2");
  await cluster.restart("n3");
  await cluster.ready(limits.settleMs);
  for (const each of urls) {
    assert.equal((await call(null, `${each}/v1/kv/a`)).status, 401);
    assert.equal((await call(root, `${each}/v1/kv/a`)).status, 404);
    const isRecovered = each === url;
    assert.equal((await call(firstToken, `${each}/v1/users`)).status, isRecovered ? 200 : 401);
  }
  await must(firstToken, `${url}/v1/users/next`, "PUT", { roles: ["admin"] });
  const next = await newToken(firstToken, url, "next");
  assert.equal((await call(next.token, `${urls[1]}/v1/users`)).status, 200);
  const audit = await readFile(join(directory, "audit.log"), "utf8");
  assert.match(audit, /"operation":"PUT \/v1\/users\/:name","on":\[{"path":"\/v1\/users\/next"}\]/);
  const shown = [audit, ...lines].join("\n");
  assert.match(shown, /recover/);
  for (const secret of [firstToken, root, next.token]) {
    assert.ok(!shown.includes(secret), "no log contains a token");
  }
}
