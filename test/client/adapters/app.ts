/** A web application with sessions and a rate limit. Its arguments are the limit and the nodes. */
import cookie from "@fastify/cookie";
import rateLimit from "@fastify/rate-limit";
import session from "@fastify/session";
import Fastify from "fastify";
import { rateLimitStore } from "../../../client/adapters/rate-limit.ts";
import { fastifySessionStore } from "../../../client/adapters/session.ts";
import { Flotilla } from "../../../client/index.ts";
import { limits } from "../../support/limits.ts";

declare module "fastify" {
  interface Session {
    visits?: number;
  }
}

const [max, ...endpoints] = process.argv.slice(2);
const client = new Flotilla({ endpoints, timeout: limits.settleMs });
const app = Fastify();
await app.register(cookie);
await app.register(session, {
  secret: "s".repeat(32),
  cookie: { secure: false, maxAge: 3_600_000 },
  saveUninitialized: false,
  store: fastifySessionStore(client),
});
await app.register(rateLimit, { global: false, store: rateLimitStore(client) });

app.get("/visit", (request) => (request.session.visits = (request.session.visits ?? 0) + 1));
app.get("/login", (request) => request.session.regenerate(["visits"]).then(() => "in"));
app.get("/logout", (request) => request.session.destroy().then(() => "out"));
const limit = { max: Number(max), timeWindow: 3_600_000 };
app.get("/limited", { config: { rateLimit: limit } }, () => "passed");

process.on("disconnect", () => process.exit());
process.send?.(await app.listen({ host: "127.0.0.1", port: 0 }));
