/**
 * Follows 100 keys, whose watches begin one after the other, while some are replaced and `kill`
 * ends a node. Throws unless each gets every change once, and six connections suffice.
 */
export async function followHundred(client, kill) {
  const keys = Array.from({ length: 100 }, (_, at) => `crowd/${at}`);
  const streams = new Set();
  let peak = 0;
  const { fetch } = globalThis;
  // Runtimes with `node:http` do not use it, and have no limit of six.
  globalThis.fetch = async (url, how) => {
    const answer = await fetch(url, how);
    if (answer.headers.get("content-type") === "text/event-stream" && !how.signal.aborted) {
      peak = Math.max(peak, streams.add(answer).size);
      how.signal.addEventListener("abort", () => streams.delete(answer));
    }
    return answer;
  };
  const watches = [];
  const begin = async (at, since) => {
    await watches[at]?.events.return();
    watches[at] = { events: client.watch({ key: keys[at] }), since };
    await watches[at].events.next();
  };
  try {
    for (const at of keys.keys()) {
      await begin(at, 0);
    }
    for (const round of [0, 1, 2]) {
      await (round === 1 && kill());
      for (let at = round; at < keys.length; at += 10) {
        await begin(at, round);
      }
      const puts = keys.map((key) => ({ op: "put", key, value: `${round}` }));
      await client.batch(puts, { timeout: "40s" });
    }
    for (const { events, since } of watches) {
      for (let round = since; round < 3; round++) {
        const { value } = await events.next();
        if (value.entry?.text() !== `${round}`) {
          throw new Error(`${value.type} of ${value.key} is not the change ${round}`);
        }
      }
    }
  } finally {
    globalThis.fetch = fetch;
  }
  // Two of the six connections stay free for other requests. Next.js cannot tell its requests
  // apart, so only watches that begin together share a stream there.
  if (peak > 4 && !("EdgeRuntime" in globalThis)) {
    throw new Error(`${peak} streams were open at once`);
  }
}
