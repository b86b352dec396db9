import { symlink } from "node:fs/promises";
import type { IncomingMessage } from "node:http";
import { delimiter, dirname, join } from "node:path";
import type { TestContext } from "node:test";
import { contextsIn, launcher } from "../../support/command.ts";
import { limits } from "../../support/limits.ts";
import { forward, passOn, startProxy } from "../../support/proxy.ts";
import { run } from "../../support/run.ts";
import { temporaryDirectory } from "../../support/temporary.ts";

/** Returns an empty folder, and a function that runs a line with `flotilla` in it. */
export async function startShell(
  context: TestContext,
  endpoints: string,
  [shell = "", ...flags]: readonly string[] = ["bash", "-o", "pipefail"],
  timeoutMs: number = limits.settleMs,
) {
  const folder = await temporaryDirectory(context);
  await symlink(launcher, join(folder, "flotilla"));
  const env = {
    ...process.env,
    PATH: [folder, dirname(process.execPath), process.env["PATH"]].join(delimiter),
    FLOTILLA_ENDPOINTS: endpoints,
    ...contextsIn(folder),
  };
  const options = { cwd: folder, env, timeoutMs };
  return { folder, run: (line: string) => run(shell, [...flags, "-c", line], options) };
}

/** Starts a proxy that loses the answers for which `loses` returns true. */
export function startLossyProxy(
  context: TestContext,
  target: string,
  loses: (incoming: IncomingMessage) => boolean,
): Promise<string> {
  return startProxy(context, async (incoming, response) => {
    const answer = await forward(target, incoming, response);
    if (loses(incoming)) {
      answer.resume();
      response.destroy();
    } else {
      passOn(response)(answer);
    }
  });
}

/** Selects the first request that is not a read. */
export function firstWrite(): (incoming: IncomingMessage) => boolean {
  let writes = 0;
  return ({ method }) => method !== "GET" && ++writes === 1;
}
