import type { HostileCase } from "../hostile-case.ts";
import { crowd, send, transaction } from "../sockets.ts";

const prefix = `{t}${"a".repeat(1000)}`;

function puts(count: number): readonly object[] {
  return Array.from({ length: count }, (_, at) => ({
    op: "put",
    key: `${prefix}zzzz${at}`,
    value: "",
  }));
}

export const costlyFilters: HostileCase = {
  name: "costly-filters",
  does: "opens 1,000 watches of 14 long prefixes, and writes keys that almost match them",
  stored: "nothing",
  async attack(target) {
    const prefixes = Array.from({ length: 14 }, (_, at) => `prefix=${prefix}${10 + at}`);
    const path = `/v1/watch?key={t}z&${prefixes.join("&")}`;
    const request = transaction([...puts(127), { op: "put", key: "{t}z", value: "" }]);
    await Promise.all([
      crowd(target, 1000, () => send(target, { path })),
      crowd(target, 1, () => send(target, request)),
    ]);
  },
};

export const manyQueues: HostileCase = {
  name: "many-queues",
  does: "searches 1,000 queues with long prefixes, and writes keys that almost match them",
  stored: "nothing",
  async attack(target) {
    const request = transaction(puts(7));
    await crowd(target, 200, (place, round) => {
      const path = `/v1/queues/${prefix}${1000 + 200 * round + place}/`;
      return send(target, round < 5 ? { method: "POST", path } : request);
    });
  },
};
