import { type HostileCase, largeBytes } from "../hostile-case.ts";
import { crowd, head, send, sendUnread } from "../sockets.ts";

/** JSON needs six bytes for this character. */
const escaped = "\u0001";

export const escapedAnswers: HostileCase = {
  name: "escaped-answers",
  does: "asks for transactions and streams that are six times larger as JSON, and reads nothing",
  stored: "nothing",
  async attack(target) {
    await send(target, { method: "PUT", path: "/v1/kv/large", body: escaped.repeat(largeBytes) });
    const gets = Array.from({ length: 126 }, () => ({ op: "get", key: "k" }));
    const put = { op: "put", key: "k", value: escaped.repeat(5000) };
    const body = JSON.stringify({ success: [put, ...gets, { op: "delete", key: "k" }] });
    const transaction = head("POST", "/v1/txn", [`Content-Length: ${body.length}`]) + body;
    await Promise.all([
      sendUnread(target, 60, head("GET", "/v1/kv/missing?wait=60s") + transaction.repeat(15)),
      sendUnread(target, 300, head("GET", "/v1/kv?prefix=large", ["Accept: application/x-ndjson"])),
    ]);
  },
};

export const lockLists: HostileCase = {
  name: "lock-lists",
  does: "takes 1,000 locks with large values, asks for 500 lists of them and reads nothing",
  stored: "nothing",
  async attack(target) {
    const body = JSON.stringify({ owner: "bad", ttl: "1h", value: "x".repeat(4096) });
    for (let round = 0; round < 20; round += 1) {
      const paths = Array.from({ length: 50 }, (_, at) => `/v1/locks/${round}-${at}`);
      await Promise.all(paths.map((path) => send(target, { method: "POST", path, body })));
    }
    await sendUnread(target, 500, head("GET", "/v1/locks?limit=1000"));
  },
};

export const lockReads: HostileCase = {
  name: "lock-reads",
  does: "reads a lock whose queue has 1.5 MB as JSON, 500 requests at a time",
  stored: "nothing",
  async attack(target) {
    const bodies = Array.from({ length: 61 }, (_, at) =>
      JSON.stringify({ owner: `o${at}`, ttl: "1h", value: escaped.repeat(4096) }),
    );
    await Promise.all(
      bodies.map((body) =>
        send(target, { method: "POST", path: "/v1/locks/large?stay=true", body }),
      ),
    );
    await crowd(target, 500, () => send(target, { path: "/v1/locks/large" }));
  },
};
