import type { HostileCase } from "../hostile-case.ts";
import { crowd, send, transaction } from "../sockets.ts";

const operations = 128;
const valueBytes = 15 * 1024;

export const hugeTransactions: HostileCase = {
  name: "huge-transactions",
  does: `runs 50 transactions of ${operations} writes and 2 MiB at a time`,
  stored: "nothing",
  attack(target) {
    const value = "x".repeat(valueBytes);
    // Encode each body once. The attacker would otherwise use a fifth of the machine.
    const bodies = Array.from({ length: 50 }, (_unused, place) => {
      const success = Array.from({ length: operations }, (_, at) => ({
        op: "put",
        key: `{${place}}${at}`,
        value,
        previous: true,
      }));
      return Buffer.from(JSON.stringify({ success }));
    });
    return crowd(target, bodies.length, (place) =>
      send(target, {
        method: "POST",
        path: "/v1/txn",
        headers: { "content-type": "application/json" },
        body: bodies[place] ?? "",
      }),
    );
  },
};

export const groupChanges: HostileCase = {
  name: "group-changes",
  does: "runs 200 small transactions at a time, which join and leave a large TTL group 64 times",
  stored: "nothing",
  async attack(target) {
    await send(target, { method: "PUT", path: "/v1/ttl-groups/{t}g?ttl=1h" });
    const join = (key: string): object => ({ op: "put", key, value: "", ttl: "group:{t}g" });
    for (let round = 0; round < 10; round += 1) {
      const keys = Array.from({ length: 99 }, (_, at) => `{t}${round}-${at}`.padEnd(60, "x"));
      await send(target, transaction(keys.map(join)));
    }
    const pair = [join("{t}x"), { op: "delete", key: "{t}x" }];
    const request = transaction(Array.from({ length: operations / 2 }, () => pair).flat());
    await crowd(target, 200, () => send(target, request));
  },
};
