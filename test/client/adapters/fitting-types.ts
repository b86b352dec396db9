/** Uses each adapter where its library expects a store. A test compiles this file. */
import rateLimit, { type FastifyRateLimitStoreCtor } from "@fastify/rate-limit";
import fastifySession, { type SessionStore } from "@fastify/session";
import { createCache } from "cache-manager";
import expressSession from "express-session";
import Fastify from "fastify";
import { Keyv, type KeyvStoreAdapter } from "keyv";
import { Keyv as Keyv6, type KeyvBridgeStore } from "keyv-6";
import { KeyvFlotilla } from "../../../client/adapters/keyv.ts";
import { rateLimitStore } from "../../../client/adapters/rate-limit.ts";
import { expressSessionStore, fastifySessionStore } from "../../../client/adapters/session.ts";
import type { Flotilla } from "../../../client/index.ts";

declare const flotilla: Flotilla;

for (const client of [flotilla, flotilla.within("shop/")]) {
  const cache = new KeyvFlotilla(client, { prefix: "c/" });
  createCache({ stores: [new Keyv(cache satisfies KeyvStoreAdapter)] });
  await new Keyv6(cache satisfies KeyvBridgeStore).clear();

  const sessions = fastifySessionStore(client, { ttl: "1h" }) satisfies SessionStore;
  await Fastify().register(fastifySession, { secret: "", store: sessions });
  expressSession({ secret: "", store: expressSessionStore(expressSession, client) });

  const store = rateLimitStore(client) satisfies FastifyRateLimitStoreCtor;
  await Fastify().register(rateLimit, { store });

  // @ts-expect-error The store for Fastify lacks the functions that express-session inherits.
  expressSession({ secret: "", store: sessions });
}
