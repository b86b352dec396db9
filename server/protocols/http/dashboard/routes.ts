import { createHash, randomBytes } from "node:crypto";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { extname } from "node:path";
import { gzipSync } from "node:zlib";
import type { FastifyReply, FastifyRequest } from "fastify";
import { ServiceError } from "../../../base/api/errors.ts";
import { browserLibraries, libraryFile } from "../kit/browser-libraries.ts";
import { addPage, noncePolicy, type Routes } from "../kit/route-kit.ts";

const types: Readonly<Record<string, string>> = {
  ".css": "text/css; charset=utf-8",
  ".js": "text/javascript; charset=utf-8",
  ".svg": "image/svg+xml",
};

/** Everybody may load the page. If the cluster needs a token, the page asks the user for it. */
const config = { access: "public" } as const;

/** A file of the page, as it is sent. */
interface Asset {
  readonly type: string;
  readonly plain: Buffer;
  readonly compressed: Buffer;
  readonly etag: string;
}

/** The files are read at the start, because an upgrade may replace them below a running node. */
const files = readFiles();

/**
 * Adds the dashboard: a page at `/`, and its files below `/dashboard/`. All URLs of the page are
 * relative, so that a proxy can serve it below a path prefix.
 */
export const dashboardRoutes: Routes = (app) => {
  let assets: ReadonlyMap<string, Asset> | null = null;
  // HAProxy checks a server with this request unless it is configured otherwise.
  app.options("/", { config }, (_request, reply) =>
    reply.header("allow", "GET, HEAD, OPTIONS").send(),
  );
  addPage(app, "/", (_request, reply) => {
    // Only scripts with this number run. Stored values below /v1/kv/ have the same origin as the
    // page, so the page must not allow all scripts of its origin.
    const nonce = randomBytes(16).toString("base64url");
    const policy = noncePolicy(nonce, ["connect-src 'self'", "img-src 'self' blob:"]);
    return reply
      .header("content-type", "text/html; charset=utf-8")
      .header("content-security-policy", policy)
      .header("referrer-policy", "no-referrer")
      .send(String(files.get("index.html")).replaceAll("NONCE", nonce));
  });
  app.get<{ Params: { "*": string } }>("/dashboard/*", { config }, (request, reply) => {
    assets ??= prepareAssets();
    const asset = assets.get(request.params["*"]);
    if (asset === undefined) {
      throw new ServiceError("no_such_route", `the dashboard has no file ${request.params["*"]}`);
    }
    return send(asset, request, reply);
  });
};

function send(asset: Asset, request: FastifyRequest, reply: FastifyReply): FastifyReply {
  reply
    .header("etag", asset.etag)
    .header("cache-control", "no-cache")
    .header("vary", "accept-encoding")
    .header("x-content-type-options", "nosniff");
  if (request.headers["if-none-match"] === asset.etag) {
    return reply.code(304).send();
  }
  reply.header("content-type", asset.type);
  const isCompressed = request.headers["accept-encoding"]?.includes("gzip") === true;
  return isCompressed
    ? reply.header("content-encoding", "gzip").send(asset.compressed)
    : reply.send(asset.plain);
}

function prepareAssets(): ReadonlyMap<string, Asset> {
  const assets = new Map<string, Asset>();
  for (const [name, content] of files) {
    const type = types[extname(name)];
    if (type !== undefined) {
      const etag = `"${createHash("sha256").update(content).digest("base64url").slice(0, 16)}"`;
      assets.set(name, { type, plain: content, compressed: gzipSync(content), etag });
    }
  }
  return assets;
}

function readFiles(): ReadonlyMap<string, Buffer> {
  const page = new URL("./page/", import.meta.url);
  const own = readdirSync(page, { recursive: true, encoding: "utf8" })
    .filter((name) => extname(name) !== "")
    .map((name) => name.replaceAll("\\", "/"));
  const places: readonly (readonly [string, URL])[] = [
    ...own.map((name) => [name, new URL(name, page)] as const),
    ...browserLibraries["lit-html"].map(
      (name) => [`lib/lit-html/${name}`, libraryFile("lit-html", name)] as const,
    ),
    ["lib/uplot.js", libraryFile("uplot", "dist/uPlot.esm.js")],
    ["lib/uplot.css", libraryFile("uplot", "dist/uPlot.min.css")],
  ];
  // A clone without the development dependencies lacks the libraries, but its nodes can run.
  const present = places.filter(([, place]) => existsSync(place));
  return new Map(present.map(([name, place]) => [name, readFileSync(place)]));
}
