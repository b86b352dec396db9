import type { IncomingMessage, ServerResponse } from "node:http";
import type { TestContext } from "node:test";
import { Flotilla, type FlotillaOptions } from "../../../client/index.ts";
import { startServer } from "../../server/support.ts";
import { forward, passOn, startProxy } from "../../support/proxy.ts";

/** Handles a request about keys. `pass` sends it to the node, and resolves to the node's answer. */
type Rule = (
  response: ServerResponse,
  pass: () => Promise<IncomingMessage>,
) => Promise<void> | void;

const realTimeout = setTimeout;

/** Passes the answer on as it arrives. */
export const forwards: Rule = (response, pass) => pass().then(passOn(response));

/**
 * Keeps the attempts of calls from timing out, however slow the machine is. The clock advances only
 * by the timers that fire, and timers of a second or more never do. Restore the mocks to end this.
 */
function stopClock({ mock }: TestContext): void {
  let nowMs = Math.ceil(performance.now());
  mock.method(performance, "now", () => nowMs);
  mock.method(
    globalThis,
    "setTimeout",
    (run: (...rest: unknown[]) => void, ms = 0, ...rest: unknown[]) => {
      const dueMs = nowMs + ms;
      const fire = () => {
        nowMs = Math.max(nowMs, dueMs);
        run(...rest);
      };
      return ms < 1000 ? realTimeout(fire, ms) : realTimeout(() => {}, ms).unref();
    },
  );
}

/** Starts a node behind a proxy that records the paths of requests about keys, and a client. */
export async function startFront(
  context: TestContext,
  options: Partial<FlotillaOptions> = {},
  ...serverOptions: Parameters<typeof startServer>
) {
  const server = await startServer(...serverOptions);
  const { port } = await server.listen();
  stopClock(context);
  const rules = { combined: forwards, single: forwards };
  const paths: string[] = [];
  const url = await startProxy(context, (incoming, response) => {
    paths.push(incoming.url ?? "");
    const pass = () => forward(`http://127.0.0.1:${port}`, incoming, response);
    return (incoming.url === "/v1/combined" ? rules.combined : rules.single)(response, pass);
  });
  const client = new Flotilla({ endpoints: url, timeout: "2m", ...options });
  context.after(async () => {
    await client.close();
    await server.close();
  });
  const combined = () => paths.filter((path) => path === "/v1/combined").length;
  return { server, client, url, rules, paths, combined };
}
