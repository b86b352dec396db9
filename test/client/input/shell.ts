import { execFile } from "node:child_process";
import { once } from "node:events";
import { symlink } from "node:fs/promises";
import { createServer, request, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { delimiter, dirname, join } from "node:path";
import type { TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import { limits } from "../../support/limits.ts";
import { temporaryDirectory } from "../../support/temporary.ts";

const launcher = fileURLToPath(new URL("../../../client/cli/flotilla.mjs", import.meta.url));

/** Returns an empty folder, and a function that runs a line with `flotilla` in it. */
export async function startShell(context: TestContext, endpoints: string) {
  const folder = await temporaryDirectory(context);
  await symlink(launcher, join(folder, "flotilla"));
  const env = {
    ...process.env,
    PATH: [folder, dirname(process.execPath), process.env["PATH"]].join(delimiter),
    FLOTILLA_ENDPOINTS: endpoints,
    FLOTILLA_CONTEXTS: join(folder, "contexts.json"),
  };
  const run = (line: string) =>
    new Promise<{ code: number; stdout: string; stderr: string }>((resolve) => {
      const options = { cwd: folder, env, timeout: limits.settleMs };
      execFile("bash", ["-o", "pipefail", "-c", line], options, (error, stdout, stderr) => {
        resolve({ code: error === null ? 0 : Number(error.code ?? -1), stdout, stderr });
      });
    });
  return { folder, run };
}

/**
 * Starts a proxy that loses the answers for which `loses` returns true. It hides the addresses of
 * the nodes, so that the client cannot bypass it.
 */
export async function startLossyProxy(
  context: TestContext,
  target: string,
  loses: (incoming: IncomingMessage) => boolean,
): Promise<string> {
  const server = createServer((incoming, response) => {
    if (incoming.url?.startsWith("/v1/cluster") === true) {
      response.writeHead(404).end();
      return;
    }
    const { method, headers } = incoming;
    const onward = request(`${target}${incoming.url}`, { method, headers }, (answer) => {
      if (loses(incoming)) {
        answer.resume();
        response.destroy();
      } else {
        answer.pipe(response.writeHead(answer.statusCode ?? 500, answer.headers));
      }
    });
    incoming.pipe(onward.on("error", () => response.destroy()));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Selects the first request that is not a read. */
export function firstWrite(): (incoming: IncomingMessage) => boolean {
  let writes = 0;
  return ({ method }) => method !== "GET" && ++writes === 1;
}
