import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { readEvents, type SseEvent } from "../support/sse.ts";
import { MemoryAccess } from "./memory-access.ts";
import { wakes } from "../support/settled.ts";
import { startServer, type TestServer } from "./support.ts";

/**
 * Maximum time until the open requests of a user without rights end. It is generous, for busy
 * machines.
 */
const soonMs = 5_000;

async function start(context: TestContext) {
  const access = new MemoryAccess();
  const server = await startServer({}, { access: access.control });
  context.after(() => server.close());
  access.administrator("root");
  access.grant("ann", [["", "read", "write", "lock", "watch", "metrics"]]);
  const { url } = await server.listen();
  const headers = { authorization: `Bearer ${access.tokenOf("ann")}` };
  return { access, server, url, headers };
}

/** Resolves when `count` requests are open. */
function watching({ keyspace }: TestServer, count: number): Promise<true> {
  return eventually(`${count} open requests`, limits.stepMs, () =>
    Promise.resolve(keyspace.callLimits.load.watchers === count ? true : null),
  );
}

/** Ways in which a user loses its rights, with the error that its open requests receive. */
const losses: readonly (readonly [
  how: string,
  lose: (access: MemoryAccess) => void,
  code: string,
])[] = [
  ["the role changes", (access) => access.grant("ann", []), "forbidden"],
  [
    "the token is revoked",
    (access) => {
      const id = access.control.state.users.get("ann")?.tokens[0]?.id ?? 0;
      access.change({ type: "delete_token", user: "ann", id });
    },
    "unauthenticated",
  ],
  [
    "the user is deleted",
    (access) => access.change({ type: "delete_user", name: "ann" }),
    "unauthenticated",
  ],
];

describe("an open request ends when its client loses the right to it", () => {
  for (const [how, lose, code] of losses) {
    test(`streams, when ${how}`, async (context) => {
      const { access, server, url, headers } = await start(context);
      const streams = ["/v1/watch?prefix=a&initial=1", "/v1/events"].map(async (path) => {
        const events: SseEvent[] = [];
        for await (const event of readEvents(
          url + path,
          headers,
          AbortSignal.timeout(limits.settleMs),
        )) {
          events.push(event);
        }
        return events.at(-1);
      });
      await watching(server, 2);
      const lostAt = performance.now();
      lose(access);
      for (const last of await Promise.all(streams)) {
        assert.equal(last?.event, "error");
        assert.equal((JSON.parse(last.data) as { code: string }).code, code);
        assert.equal(last.id, "");
      }
      assert.ok(performance.now() - lostAt < soonMs);
    });

    test(`long polls and waits, when ${how}`, async (context) => {
      const { access, server, url, headers } = await start(context);
      await server.request({
        method: "POST",
        url: "/v1/locks/busy",
        headers: {
          authorization: `Bearer ${access.tokenOf("root")}`,
          "content-type": "application/json",
        },
        payload: { owner: "root", ttl: "5m" },
      });
      const waits = [
        fetch(`${url}/v1/kv/later?wait=30s&timeout=30s`, { headers }),
        fetch(`${url}/v1/queues/jobs/?wait=30s`, { headers, method: "POST" }),
        fetch(`${url}/v1/locks/busy?wait=30s`, {
          headers: { ...headers, "content-type": "application/json" },
          method: "POST",
          body: JSON.stringify({ owner: "ann", ttl: "1m" }),
        }),
      ];
      await watching(server, 3);
      const lostAt = performance.now();
      lose(access);
      for (const answer of await Promise.all(waits)) {
        const problem = (await answer.json()) as { code: string };
        assert.equal(problem.code, code, JSON.stringify(problem));
      }
      assert.ok(performance.now() - lostAt < soonMs);
      const lock = await server.request({
        url: "/v1/locks/busy",
        headers: { authorization: `Bearer ${access.tokenOf("root")}` },
      });
      assert.deepEqual(lock.json<{ waiters: unknown[] }>().waiters, []);
    });
  }

  test("a watch, when the token expires", async (context) => {
    const { access, url } = await start(context);
    context.mock.timers.enable({ apis: ["Date"], now: Date.now() });
    access.grant("bob", [["", "read", "watch"]], Date.now() + 2_000);
    const headers = { authorization: `Bearer ${access.tokenOf("bob")}` };
    const events: SseEvent[] = [];
    for await (const event of readEvents(
      `${url}/v1/watch`,
      headers,
      AbortSignal.timeout(limits.settleMs),
    )) {
      // The token expires only after the watch has begun.
      context.mock.timers.tick(2_001);
      events.push(event);
    }
    assert.match(events.at(-1)?.data ?? "", /"code":"unauthenticated"/);
    assert.equal((await fetch(`${url}/v1/kv/a`, { headers })).status, 401);
  });

  test("requests without a token, when the cluster is secured", wakes, async (context) => {
    const access = new MemoryAccess();
    const server = await startServer({}, { access: access.control });
    context.after(() => server.close());
    const { url } = await server.listen();
    const poll = fetch(`${url}/v1/kv/later?wait=60s&timeout=60s`);
    await watching(server, 1);
    access.administrator("root");
    assert.equal((await poll).status, 401);
  });
});
