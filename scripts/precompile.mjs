// Adds compiled code to an installation that no node can write to: precompile.mjs FOLDER. The code
// fits only the Node.js that runs this file, so this suits the image and the Debian package.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";

const [, , home = "."] = process.argv;
const scratch = mkdtempSync(join(tmpdir(), "flotilla-precompile-"));
const words = ["start", `--data=${scratch}/data`, "--http-port=0", "--peer-port=0"];
const node = spawn(process.execPath, [join(home, "client/cli/flotilla.mjs"), ...words], {
  env: { TMPDIR: scratch },
  stdio: ["ignore", 2, 2],
  timeout: 180_000,
  killSignal: "SIGKILL",
});
const ended = once(node, "exit");
try {
  let saved;
  while ((saved = globSync("*/bundles/*.code", { cwd: scratch })[0]) === undefined) {
    if ((node.exitCode ?? node.signalCode) !== null) {
      throw new Error("the node has ended without saving its compiled code");
    }
    await delay(50);
  }
  writeFileSync(join(home, "dist/bundles/server.code"), readFileSync(join(scratch, saved)));
} finally {
  node.kill("SIGKILL");
  await ended;
  rmSync(scratch, { recursive: true });
}
