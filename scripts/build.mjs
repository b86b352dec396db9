// Compiles TypeScript to dist/ and copies the files that the program reads at run time.
import { cpSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { compile, root } from "./lib/compile.mjs";

const dist = join(root, "dist");

/** The package that has the files of Swagger UI lacks their notice. */
const notice = `The files in @fastify/swagger-ui/static are Swagger UI.
Copyright 2020-2021 SmartBear Software Inc. Licensed under the Apache License, Version 2.0.
Sources, and the licenses of its parts: https://github.com/swagger-api/swagger-ui
`;

/**
 * Returns whether the program needs this file at run time. It needs the wire format, web pages and
 * pictures, but not sources, documentation and the client for Python.
 */
function isAsset(path) {
  return !/\.(ts|md|mjs)$/.test(path) && path !== join(root, "client", "python");
}

/** Copies the files of other packages that a node sends to browsers, with their licenses. */
async function copyBrowserLibraries() {
  const list = new URL("../dist/server/protocols/http/kit/browser-libraries.js", import.meta.url);
  const { browserLibraries } = await import(list.href);
  for (const [name, files] of Object.entries(browserLibraries)) {
    for (const file of [...files, "LICENSE"]) {
      cpSync(join(root, "node_modules", name, file), join(dist, "libraries", name, file));
    }
  }
  writeFileSync(join(dist, "libraries", "NOTICE"), notice);
}

/** Removes the types of the server, which no program can import. */
function removeServerTypes() {
  for (const file of readdirSync(join(dist, "server"), { recursive: true })) {
    if (file.endsWith(".d.ts")) {
      rmSync(join(dist, "server", file));
    }
  }
}

rmSync(dist, { recursive: true, force: true });
// `npm run types` checks the types. Checking them again would slow down every installation.
compile("tsconfig.build.json", "--noCheck");
removeServerTypes();
for (const folder of ["client", "cluster", "proto", "server", "storage"]) {
  cpSync(join(root, folder), join(dist, folder), { recursive: true, filter: isAsset });
}
await copyBrowserLibraries();
