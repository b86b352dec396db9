import type { HostileCase } from "../hostile-case.ts";
import { crowd, send } from "../sockets.ts";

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
