import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import rateLimit from "@fastify/rate-limit";
import Fastify, { type FastifyRequest } from "fastify";
import { rateLimitStore } from "../../../client/adapters/rate-limit.ts";
import { compare } from "./memory-client.ts";

test("@fastify/rate-limit answers as with its store in memory", (context) =>
  compare(context, 30, async (prng, client, tick) => {
    const [max, windowMs] = [prng.between(0, 4), prng.pick([0, 1000, 1000, 1000, 3000])];
    const exponentialBackoff = prng.chance(0.3);
    const options = {
      max: prng.pick([max, async () => max]),
      timeWindow: prng.pick([windowMs, "1 second", () => windowMs]),
      ban: prng.pick([-1, 0, 2]),
      continueExceeding: prng.chance(0.3),
      exponentialBackoff,
      skipOnError: prng.chance(0.5),
      allowList: prng.pick([[], ["b"]]),
      keyGenerator: (request: FastifyRequest) => request.id,
    };
    const app = Fastify();
    await app.register(rateLimit, { ...options, ...(client && { store: rateLimitStore(client) }) });
    const limiters = [app.createRateLimit(), app.createRateLimit({ max: 2 })];
    // In memory, a longer pause is announced but not kept. rate-limit-cases.ts tests the pauses.
    const kinds = exponentialBackoff ? [{}] : [{}, {}, {}, { increment: false }, { refund: true }];
    const seen: unknown[] = [];
    for (let group = 0; group < 10; group++) {
      const pending: Promise<unknown>[] = [];
      for (let left = prng.between(1, 8); left > 0; left--) {
        const id = prng.pick(["a", "a", "a", "b"]) + (exponentialBackoff ? group : "");
        const request = { id, routeOptions: {} } as FastifyRequest;
        pending.push(prng.pick(limiters)(request, prng.pick(kinds)));
        await turn();
      }
      seen.push(...(await Promise.all(pending)));
      tick(prng.pick([0, 1, 999, 1000, 1001, 3000]));
    }
    return seen;
  }));
