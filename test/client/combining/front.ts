import { createServer, type IncomingMessage, request, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import type { TestContext } from "node:test";
import { Flotilla, type FlotillaOptions } from "../../../client/index.ts";
import { startServer } from "../../server/support.ts";

/** Handles a request about keys. `pass` sends it to the node, and resolves to the node's answer. */
type Rule = (
  response: ServerResponse,
  pass: () => Promise<IncomingMessage>,
) => Promise<void> | void;

const realTimeout = setTimeout;

/** Passes the answer on as it arrives. */
export const forwards: Rule = async (response, pass) => {
  const answer = await pass();
  answer.pipe(response.writeHead(answer.statusCode ?? 0, answer.headers));
};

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
  const proxy = createServer((incoming, response) => {
    const { url: path = "", method, headers } = incoming;
    if (path.startsWith("/v1/cluster")) {
      // The client must not find a way around the proxy.
      response.writeHead(404).end();
      return;
    }
    paths.push(path);
    const pass = () =>
      new Promise<IncomingMessage>((resolve) => {
        const onward = request({ host: "127.0.0.1", port, path, method, headers }, resolve);
        response.on("close", () => response.writableEnded || onward.destroy());
        incoming.pipe(onward.on("error", () => response.destroy()));
      });
    void (path === "/v1/combined" ? rules.combined : rules.single)(response, pass);
  });
  await new Promise<void>((resolve) => proxy.listen(0, "127.0.0.1", resolve));
  const url = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  const client = new Flotilla({ endpoints: url, timeout: "2m", ...options });
  context.after(async () => {
    await client.close();
    proxy.closeAllConnections();
    proxy.close();
    await server.close();
  });
  const combined = () => paths.filter((path) => path === "/v1/combined").length;
  return { server, client, url, rules, paths, combined };
}
