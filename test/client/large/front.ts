import { once } from "node:events";
import { request, type IncomingMessage } from "node:http";
import type { TestContext } from "node:test";
import { startProxy } from "../../support/proxy.ts";

/** A fault that strikes after 1.5 MiB of a body. `lose` drops the answer to a request instead. */
export type Fault = "cut" | "stall" | "flip" | "lose";

const faultAtBytes = 1.5 * 2 ** 20;

/** Starts a proxy before a node. Each upload or download takes the next of `faults`. */
export async function startFront(context: TestContext, target: string) {
  const faults: Fault[] = [];
  /** The requests of uploads and downloads. */
  const seen: IncomingMessage[] = [];
  const url = await startProxy(context, (incoming, response) => {
    const { method, headers } = incoming;
    const isTransfer = "expect" in headers || "want-repr-digest" in headers;
    const fault = isTransfer ? faults.shift() : undefined;
    seen.push(...(isTransfer ? [incoming] : []));
    const pass = async (from: IncomingMessage, to: NodeJS.WritableStream, how?: Fault) => {
      let bytes = 0;
      for await (const chunk of from as AsyncIterable<Buffer>) {
        const strikes = bytes <= faultAtBytes && (bytes += chunk.length) > faultAtBytes;
        if (strikes && how === "stall") {
          await once(response, "close");
        }
        if (strikes && (how === "cut" || how === "stall")) {
          throw new Error(how);
        }
        if (strikes && how === "flip") {
          chunk.writeUInt8(chunk.readUInt8(0) ^ 1, 0);
        }
        await new Promise((resolve) => to.write(chunk, resolve));
      }
      to.end();
    };
    const onward = request(`${target}${incoming.url}`, { method, headers }, (answer) => {
      response.writeHead(answer.statusCode ?? 500, answer.headers);
      (fault === "lose" ? Promise.reject(new Error(fault)) : pass(answer, response, fault)).catch(
        end,
      );
    });
    const end = () => response.destroy();
    response.on("close", () => onward.destroy());
    pass(incoming, onward.on("error", end), fault).catch(end);
  });
  return { url, faults, seen };
}
