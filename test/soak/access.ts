import { randomUUID } from "node:crypto";
import { Client, documentOf } from "../support/client.ts";
import { heritagePrefix } from "./contents.ts";
import type { Stage } from "./stage.ts";

/** The token of the first administrator. */
export const adminToken = randomUUID();

/** Makes `fetch` send the administrator's token by default, as the shared clients have none. */
export function fetchAsAdministrator(): void {
  const plain = fetch;
  globalThis.fetch = (url, request) => {
    const headers = new Headers(request?.headers);
    headers.set("authorization", headers.get("authorization") ?? `Bearer ${adminToken}`);
    return plain(url, { ...request, headers });
  };
}

/** Creates a user who may read the heritage five times a second, and returns its token. */
export async function addLimitedUser(stage: Stage): Promise<string> {
  const send = (method: string, path: string, json: object) =>
    stage.until(`an answer to ${path}`, async () => {
      const answer = await new Client([stage.elderUrl]).send(0, path, { method, json });
      return answer.status < 300 ? documentOf(answer) : Promise.reject(new Error(answer.text));
    });
  const grants = [{ prefix: heritagePrefix, permissions: ["read"] }];
  await send("PUT", "/v1/roles/heir", { grants });
  await send("PUT", "/v1/users/heir", { roles: ["heir"] });
  await send("PUT", "/v1/users/heir/limit", { operations: 5 });
  return String((await send("POST", "/v1/users/heir/tokens", {}))["token"]);
}

/** The key may be deleted, and a node that was frozen may find that a request took too long. */
const harmless = new Set([404, 408]);

/** Sends twice as many reads as the limit allows in a second. */
export async function exceedLimit(stage: Stage, token: string, node: number): Promise<void> {
  const headers = { authorization: `Bearer ${token}` };
  const reads = Array.from({ length: 10 }, async () => {
    const answer = await new Client(stage.urls)
      .send(node, `/v1/kv/${heritagePrefix}1`, { headers, signal: AbortSignal.timeout(5000) })
      .catch(() => null);
    if (answer?.status === 200) {
      stage.count("reads within the limit");
    } else if (answer?.text.includes('"rate_limited"')) {
      stage.count("reads over the limit");
    } else if (answer !== null && !harmless.has(answer.status) && answer.status < 500) {
      stage.options.onSurprise(`the user with a limit got ${answer.text}`);
    }
  });
  await Promise.all(reads);
}
