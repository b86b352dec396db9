import { randomBytes } from "node:crypto";
import { readFile } from "node:fs/promises";
import { forwardedPrefix } from "../forms/forwarded-prefix.ts";
import { libraryFile } from "../kit/browser-libraries.ts";
import { addPage, noncePolicy, type Routes } from "../kit/route-kit.ts";
import type { OpenApiObject } from "./openapi-schemas.ts";

/** Everybody may read the reference, because it shows nothing of the cluster. */
const config = { access: "public" } as const;

/** Files of the viewer, with the paths at which the page loads them. */
const viewerFiles = [
  ["/docs/viewer.js", "static/swagger-ui-bundle.js", "text/javascript; charset=utf-8"],
  ["/docs/viewer.css", "static/swagger-ui.css", "text/css; charset=utf-8"],
] as const;

/**
 * Returns the routes /openapi.json and /docs, the API reference in which every route can be tried.
 * The viewer is Swagger UI. The node serves its files, and the page loads nothing from other hosts.
 */
export function referenceRoutes(describe: () => OpenApiObject): Routes {
  return (app) => {
    addPage(app, "/openapi.json", ({ headers }, reply) => {
      const prefix = forwardedPrefix(headers);
      const servers = prefix === "" ? {} : { servers: [{ url: prefix }] };
      return reply
        .header("content-type", "application/json")
        .header("vary", "origin, x-forwarded-prefix")
        .send(JSON.stringify({ ...describe(), ...servers }));
    });
    for (const url of ["/docs", "/docs/"]) {
      addPage(app, url, (_request, reply) => {
        const nonce = randomBytes(16).toString("base64");
        const policy = noncePolicy(nonce, ["img-src data:", "connect-src 'self'"]);
        return reply
          .header("content-type", "text/html; charset=utf-8")
          .header("content-security-policy", policy)
          .send(referencePage(nonce, url.endsWith("/") ? "../" : "./"));
      });
    }
    for (const [url, file, type] of viewerFiles) {
      // All answers share one copy. A read that has failed is repeated for the next request.
      let reading: Promise<Buffer> | null = null;
      app.get(url, { config }, async (_request, reply) => {
        reading ??= readFile(libraryFile("@fastify/swagger-ui", file)).catch((error: unknown) => {
          reading = null;
          throw error;
        });
        const content = await reading;
        return reply
          .header("content-type", type)
          .header("cache-control", "public, max-age=3600")
          .send(content);
      });
    }
  };
}

/**
 * Returns the page. `root` leads from it to the node's `/`. Only the browser knows that URL,
 * because a proxy may serve the node below a path prefix.
 */
function referencePage(nonce: string, root: string): string {
  return `<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width,initial-scale=1">
<title>Flotilla API</title>
<link rel="icon" href="data:image/svg+xml,${encodeURIComponent(logo)}">
<link rel="stylesheet" nonce="${nonce}" href="${root}docs/viewer.css">
<style nonce="${nonce}">body{font:16px/1.5 system-ui,sans-serif;margin:0;color:#1c2733}
header{display:flex;gap:.6em;align-items:center;max-width:1420px;margin:auto;padding:1rem 20px 0}
header svg{width:2rem;height:2rem}header a{margin-left:auto;color:#0b5cad}</style></head><body>
<header>${logo}<strong>Flotilla</strong><a href="${root}">This node</a></header>
<div id="reference"></div>
<script nonce="${nonce}" src="${root}docs/viewer.js"></script>
<script nonce="${nonce}">
const root = new URL("${root}", location.href);
const servers = [{ url: root.origin + root.pathname.slice(0, -1), description: "This node" }];
fetch(root.origin + root.pathname + "openapi.json").then((answer) => answer.json()).then((spec) => SwaggerUIBundle({
  spec: { ...spec, servers },
  dom_id: "#reference",
  deepLinking: true,
  defaultModelsExpandDepth: -1,
  displayRequestDuration: true,
  docExpansion: "list",
  tryItOutEnabled: true,
  validatorUrl: null,
})).catch((error) => {
  document.getElementById("reference").textContent = "The API reference cannot be loaded: " + error.message;
});
</script>
</body></html>
`;
}

/** Three sails on one line. */
const logo = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 32 32"><path fill="#0b5cad" d="M15 3v17H5zM17 8v12h8z"/><path fill="#6fb3f2" d="M3 23h26l-4 6H7z"/></svg>`;
