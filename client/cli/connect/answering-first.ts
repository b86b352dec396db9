import { limit, sleep } from "../../base/time.ts";
import { paths } from "../../connection/http/wire.ts";
import type { Transport } from "../../connection/transport/transport.ts";

/** A longer call has the time to wait for a frozen node, and to ask the next one afterwards. */
const shortTimeoutMsMax = 4000;

/**
 * Returns the addresses of a command, beginning with one that answers. A short timeout suffices for
 * only one attempt, and a shorter attempt would fail on a cluster that is merely slow.
 */
export async function answeringFirst(
  transport: Transport,
  urls: readonly string[],
  timeoutMs: number,
): Promise<readonly string[]> {
  if (urls.length < 2 || timeoutMs > shortTimeoutMsMax) {
    return urls;
  }
  const done = new AbortController();
  const time = limit(timeoutMs / 2, [done.signal]);
  const ask = async (url: string, position: number): Promise<string> => {
    if (position > 0) {
      // The order that the user has given counts, unless the first node is silent.
      await sleep(timeoutMs / 8, time.signal);
      time.signal.throwIfAborted();
    }
    const probe = `${url.replace(/\/+$/, "")}${paths.ready}`;
    const request = { method: "GET", url: probe, headers: {}, body: null } as const;
    const answer = await transport.send(request, time.signal);
    await answer.bytes();
    if (position > 0 && answer.status !== 200) {
      throw new Error(`${url} is not ready`);
    }
    return url;
  };
  try {
    const first = await Promise.any(urls.map(ask));
    return [first, ...urls.filter((url) => url !== first)];
  } catch {
    // The call itself finds out what is wrong, and explains it.
    return urls;
  } finally {
    done.abort();
    time.end();
  }
}
