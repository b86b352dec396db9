// Compiles TypeScript to dist/ and copies the files that the program reads at run time.
import { cpSync, rmSync } from "node:fs";
import { join } from "node:path";
import { compile, root } from "./lib/compile.mjs";

/**
 * Returns whether the program needs this file at run time. It needs the wire format, web pages and
 * pictures, but not sources and documentation.
 */
function isAsset(path) {
  return !/\.(ts|md|mjs)$/.test(path);
}

rmSync(join(root, "dist"), { recursive: true, force: true });
// `npm run types` checks the types. Checking them again would slow down every installation.
compile("tsconfig.build.json", "--noCheck");
for (const folder of ["client", "cluster", "proto", "server", "storage"]) {
  cpSync(join(root, folder), join(root, "dist", folder), { recursive: true, filter: isAsset });
}
