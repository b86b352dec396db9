import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import { ServiceError } from "../../server/base/api/errors.ts";
import type { RequestContext } from "../../server/base/api/service.ts";
import type { Command } from "../../storage/commands/commands.ts";
import type { Query } from "../../storage/commands/queries.ts";
import { limits } from "../support/limits.ts";
import { wakes } from "../support/settled.ts";
import { startServer, type TestServer } from "./support.ts";

interface Lock {
  readonly holder: { readonly owner: string; readonly token: string } | null;
  readonly waiters: readonly { readonly owner: string }[];
}

/** Lets the event loop run until the condition holds. */
async function until(isSo: () => Promise<boolean> | boolean): Promise<void> {
  const endMs = performance.now() + limits.stepMs;
  while (!(await isSo())) {
    assert.ok(performance.now() < endMs, "the condition did not become true in time");
    await new Promise(setImmediate);
  }
}

/** Delays the operations of type `type` in the request `requestId` until `open` is called. */
class Gate {
  isReached = false;
  readonly #requestId: string;
  readonly #type: string;
  readonly #open = Promise.withResolvers<void>();

  constructor(requestId: string, type: string) {
    this.#requestId = requestId;
    this.#type = type;
  }

  readonly intercept = async (
    { requestId }: RequestContext,
    { type }: Command | Query,
  ): Promise<void> => {
    if (requestId === this.#requestId && type === this.#type) {
      this.isReached = true;
      await this.#open.promise;
    }
  };

  open(): void {
    this.#open.resolve();
  }
}

describe("a request that waits for a lock", () => {
  let server: TestServer;
  let url: string;
  beforeEach(async () => {
    server = await startServer();
    ({ url } = await server.listen());
  });
  afterEach(() => server.close());

  const acquire = (owner: string, query = "", ttl = "60s") =>
    server.request({
      method: "POST",
      url: `/v1/locks/l${query}`,
      headers: { "content-type": "application/json", "x-request-id": `by-${owner}` },
      payload: JSON.stringify({ owner, ttl }),
    });
  /**
   * Sends a request over a real connection. The returned function closes the connection, and waits
   * until the server has noticed.
   */
  const acquireAndVanish = (owner: string, query = "?wait=60s", ttl = "60s") => {
    const connection = new AbortController();
    const closed = new Promise<void>((resolve) => {
      server.app.fastify.server.once("request", (_request, response) =>
        response.once("close", resolve),
      );
    });
    const answer = fetch(`${url}/v1/locks/l${query}`, {
      method: "POST",
      headers: { "content-type": "application/json", "x-request-id": `by-${owner}` },
      body: JSON.stringify({ owner, ttl }),
      signal: connection.signal,
    }).catch(() => null);
    return async (): Promise<void> => {
      connection.abort();
      await answer;
      await closed;
    };
  };
  const look = async () => (await server.request({ url: "/v1/locks/l" })).json<Lock>();
  /** Returns the owner that holds the lock, followed by the owners that wait for it. */
  const owners = async () => {
    const { holder, waiters } = await look();
    return [holder?.owner ?? null, ...waiters.map(({ owner }) => owner)];
  };
  const isQueued = (owner: string) => until(async () => (await owners()).indexOf(owner) > 0);
  const release = (owner: string) =>
    server.request({ method: "DELETE", url: `/v1/locks/l?owner=${owner}` });

  test("sends nothing until it has got the lock, however long the queue is", wakes, async () => {
    const sent: string[] = [];
    server.service.intercept = ({ requestId }, { type }) => {
      if (requestId.startsWith("by-w")) {
        sent.push(`${requestId} ${type}`);
      }
    };
    await acquire("holder");
    const names = Array.from({ length: 100 }, (_, at) => `w${at}`);
    const answers = names.map((name) => acquire(name, "?wait=60s"));
    await isQueued("w99");
    for (let round = 0; round < 100; round++) {
      await server.request({ method: "PUT", url: "/v1/kv/k", payload: "value" });
    }
    assert.equal(sent.length, 100);
    await release("holder");
    assert.equal((await answers[0])?.statusCode, 200);
    assert.deepEqual(sent.slice(100), ["by-w0 lock_keep_alive"]);
    for (const [at, answer] of answers.entries()) {
      assert.equal((await answer).statusCode, 200);
      await release(`w${at}`);
    }
    assert.deepEqual(await owners(), [null]);
  });

  test("leaves the queue when it ends without the lock", async () => {
    await acquire("holder");
    const refused = await acquire("w", "?wait=20ms");
    assert.equal(refused.statusCode, 423);
    assert.equal(refused.json<{ holder: { owner: string } }>().holder.owner, "holder");
    assert.deepEqual(await owners(), ["holder"]);
    await release("holder");
    assert.deepEqual(await owners(), [null]);
  });

  test("keeps its place when it ends without the lock and the client wants to stay", async () => {
    await acquire("holder");
    for (const query of ["?stay=true", "?wait=20ms&stay=true"]) {
      const refused = await acquire("w", query);
      assert.equal(refused.statusCode, 423);
      assert.equal(refused.json<{ position: number }>().position, 1);
      await acquire("later", "?stay=true");
    }
    assert.deepEqual(await owners(), ["holder", "w", "later"]);
    await release("holder");
    assert.equal((await acquire("w")).statusCode, 200);
  });

  test("leaves no place behind when a stop ends it, even if it wants to stay", wakes, async () => {
    await acquire("holder");
    const body = JSON.stringify({ owner: "w", ttl: "60s" });
    const answer = fetch(`${url}/v1/locks/l?wait=60s&stay=true`, { method: "POST", body });
    await isQueued("w");
    await server.close();
    const { code, applied } = (await (await answer).json()) as Record<string, unknown>;
    assert.deepEqual([code, applied], ["shutting_down", "no"]);
    server = await startServer({}, { service: server.service });
    assert.deepEqual(await owners(), ["holder"]);
  });

  test("sends nothing while it stays for a few times to live, and keeps its place", async () => {
    await acquire("holder");
    const gate = new Gate("by-w", "lock_keep_alive");
    gate.open();
    server.service.intercept = gate.intercept;
    const answer = acquire("w", "?wait=300ms&stay=true", "100ms");
    await isQueued("w");
    await server.service.advance(350);
    assert.equal((await answer).json<{ position: number }>().position, 1);
    assert.deepEqual([gate.isReached, await owners()], [false, ["holder", "w"]]);
    await server.service.advance(400);
    assert.deepEqual(await owners(), ["holder"]);
  });

  test("renews a place that stays, and leaves it when its client vanishes", wakes, async () => {
    await acquire("holder");
    const gate = new Gate("by-w", "lock_keep_alive");
    server.service.intercept = gate.intercept;
    const vanish = acquireAndVanish("w", "?wait=60s&stay=true", "30ms");
    await until(() => gate.isReached);
    await vanish();
    gate.open();
    await until(() => server.keyspace.callLimits.load.watchers === 0);
    assert.deepEqual(await owners(), ["holder"]);
  });

  test(
    "has its place for the whole wait, but only 5 seconds to claim the lock",
    wakes,
    async () => {
      await acquire("holder", "", "1h");
      const gate = new Gate("by-w", "lock_keep_alive");
      server.service.intercept = gate.intercept;
      const answer = acquire("w", "?wait=60s", "20s");
      await isQueued("w");
      await server.service.advance(60_000);
      const waiting = await owners();
      await release("holder");
      await server.service.advance(5000);
      const later = await owners();
      gate.open();
      assert.deepEqual([waiting, later], [["holder", "w"], [null]]);
      assert.equal((await answer).statusCode, 423);
    },
  );

  test("does not keep a lock that it gets at the moment at which it ends", async () => {
    await acquire("holder");
    const gate = new Gate("by-w", "lock_release");
    server.service.intercept = gate.intercept;
    const answer = acquire("w", "?wait=50ms");
    await until(() => gate.isReached);
    await release("holder");
    assert.deepEqual(await owners(), ["w"]);
    gate.open();
    assert.equal((await answer).statusCode, 423);
    assert.deepEqual(await owners(), [null]);
  });

  for (const [when, type, before] of [
    ["before it is in the queue", "lock_acquire", "holder"],
    ["before it is told that it has the lock", "lock_acquire", "nobody"],
    ["while it claims the lock", "lock_keep_alive", "holder"],
  ] as const) {
    test(`leaves nothing behind when its client vanishes ${when}`, wakes, async () => {
      if (before === "holder") {
        await acquire("holder");
      }
      const gate = new Gate("by-w", type);
      server.service.intercept = gate.intercept;
      const vanish = acquireAndVanish("w");
      if (type === "lock_keep_alive") {
        await isQueued("w");
        await release("holder");
      }
      await until(() => gate.isReached);
      await vanish();
      gate.open();
      await until(() => server.keyspace.callLimits.load.requests === 0);
      await until(() => server.keyspace.callLimits.load.watchers === 0);
      await release("holder");
      assert.deepEqual(await owners(), [null]);
    });
  }

  test("does not release a lock whose token the client already knew", async () => {
    const { token } = (await acquire("w")).json<{ token: string }>();
    const gate = new Gate("by-w", "lock_acquire");
    server.service.intercept = gate.intercept;
    const connection = new AbortController();
    const answer = fetch(`${url}/v1/locks/l`, {
      method: "POST",
      headers: { "content-type": "application/json", "x-request-id": "by-w" },
      body: JSON.stringify({ owner: "w", ttl: "60s", token }),
      signal: connection.signal,
    }).catch(() => null);
    await until(() => gate.isReached);
    connection.abort();
    await answer;
    gate.open();
    await until(() => server.keyspace.callLimits.load.requests === 0);
    assert.equal((await look()).holder?.token, token);
  });

  test("ends without harm when a request of the same owner takes its place", wakes, async () => {
    await acquire("holder");
    const first = acquire("w", "?wait=60s");
    await isQueued("w");
    const later = acquire("later", "?wait=60s");
    await isQueued("later");
    const second = acquire("w", "?wait=60s");
    assert.equal((await first).statusCode, 423);
    assert.deepEqual(await owners(), ["holder", "w", "later"]);
    await release("holder");
    const held = await second;
    assert.equal(held.statusCode, 200);
    assert.equal((await look()).holder?.token, held.json<{ token: string }>().token);
    await release("w");
    assert.equal((await later).statusCode, 200);
  });

  test("continues when claiming the lock fails, and claims it later", wakes, async () => {
    await acquire("holder");
    let failed = 0;
    server.service.intercept = (_context, { type }) => {
      if (type === "lock_keep_alive" && failed < 3) {
        failed += 1;
        throw new ServiceError("no_leader", "for a test");
      }
    };
    const answer = acquire("w", "?wait=60s");
    await isQueued("w");
    await release("holder");
    assert.equal((await answer).statusCode, 200);
    assert.equal(failed, 3);
  });

  test("ends with an unknown outcome when it cannot leave the queue", async () => {
    await acquire("holder");
    server.service.intercept = ({ requestId }, { type }) => {
      if (requestId === "by-w" && type === "lock_release") {
        throw new ServiceError("no_leader", "for a test");
      }
    };
    const answer = await acquire("w", "?wait=50ms");
    assert.equal(answer.statusCode, 504);
    const { code, applied } = answer.json<{ code: string; applied: string }>();
    assert.deepEqual([code, applied], ["outcome_unknown", "unknown"]);
  });

  test("says what failed when nothing was queued", async () => {
    await acquire("holder");
    server.service.intercept = () => {
      throw new ServiceError("no_leader", "for a test");
    };
    const answer = await acquire("w", "?wait=20s");
    assert.equal(answer.statusCode, 503);
    assert.equal(answer.json<{ code: string }>().code, "no_leader");
  });
});

test("When too many requests wait already, a request for a held lock is refused, and a free lock is granted", async () => {
  const server = await startServer({ watchersMax: 0 });
  const acquire = (owner: string, more = "") =>
    server.request({
      method: "POST",
      url: `/v1/locks/l?wait=20s${more}`,
      headers: { "content-type": "application/json" },
      payload: JSON.stringify({ owner, ttl: "60s" }),
    });
  assert.equal((await acquire("holder")).statusCode, 200);
  for (const more of ["", "&stay=true"]) {
    const refused = await acquire("w", more);
    assert.equal(refused.statusCode, 503);
    assert.equal(refused.json<{ code: string }>().code, "too_many_watchers");
    const { waiters } = (await server.request({ url: "/v1/locks/l" })).json<Lock>();
    assert.deepEqual(waiters, [], more);
  }
  await server.close();
});
