import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../../client/index.ts";
import { startCluster } from "../../support/cluster.ts";
import { collect } from "./support.ts";

const max = 300;
const requests = 400;

async function startApp(context: TestContext, urls: readonly string[]): Promise<string> {
  const child = fork(new URL("app.ts", import.meta.url), [String(max), ...urls], { execArgv: [] });
  context.after(() => child.kill("SIGKILL"));
  const [url] = await Promise.race([once(child, "message"), once(child, "exit")]);
  assert.equal(typeof url, "string", "the application has started");
  return String(url);
}

test("Two Fastify processes share sessions and one exact limit while a node is killed", async (context) => {
  const { cluster, urls } = await startCluster(context, { shards: 4 });
  const apps = await Promise.all([startApp(context, urls), startApp(context, urls)]);
  const get = async (turn: number, path: string, cookie = "") => {
    const answer = await fetch(`${apps[turn % 2]}${path}`, { headers: { cookie } });
    return {
      status: answer.status,
      text: await answer.text(),
      remaining: Number(answer.headers.get("x-ratelimit-remaining")),
      cookie: answer.headers.get("set-cookie")?.split(";")[0] ?? "",
    };
  };

  const answers = [await get(0, "/limited")];
  await using client = new Flotilla({ endpoints: urls });
  const [counter] = await collect(client.list({ prefix: "rate-limits/" }));
  assert.ok(counter);
  const served = await fetch(`${urls[0]}/v1/kv/${encodeURIComponent(counter.key)}`);
  const leader = served.headers.get("flotilla-served-by");
  assert.ok(leader !== null, "a node names the leader of the counter");

  let sent = 1;
  let killed: Promise<void> | undefined;
  const hammer = async (): Promise<void> => {
    while (sent < requests) {
      answers.push(await get(sent++, "/limited"));
      killed ??= answers.length >= max / 3 ? cluster.kill(leader) : undefined;
    }
  };
  const browse = async (): Promise<string> => {
    let cookie = "";
    for (let visit = 1; answers.length < requests || visit < 4; visit++) {
      const answer = await get(visit, "/visit", cookie);
      assert.equal(answer.text, String(visit));
      ({ cookie } = answer);
    }
    return cookie;
  };
  const [[cookie]] = await Promise.all([
    Promise.all(Array.from({ length: 6 }, browse)),
    Promise.all(Array.from({ length: 16 }, hammer)),
  ]);
  await killed;

  const passed = answers.filter(({ status }) => status === 200);
  assert.deepEqual(
    passed.map(({ remaining }) => remaining).toSorted((a, b) => a - b),
    Array.from({ length: max }, (_, at) => at),
  );
  assert.equal(answers.filter(({ status }) => status === 429).length, requests - max);
  assert.equal((await client.get(counter.key))?.text(), String(requests));

  const login = await get(0, "/login", cookie);
  assert.equal((await get(1, "/visit", cookie)).text, "1", "the cookie before the login is void");
  assert.ok(Number((await get(1, "/visit", login.cookie)).text) > 3);
  await get(0, "/logout", login.cookie);
  assert.equal((await get(1, "/visit", login.cookie)).text, "1");
});
