import type { HostileCase } from "../hostile-case.ts";
import { crowd, send } from "../sockets.ts";

export const listPages: HostileCase = {
  name: "list-pages",
  does: "asks for 100 pages of large values at a time",
  stored: "large",
  attack: (target) =>
    crowd(target, 100, () => send(target, { path: "/v1/kv?prefix=large-&limit=1000" })),
};

export const listsAmongReads: HostileCase = {
  name: "lists-among-reads",
  does: "lists the keys of large values while it floods the node with small reads",
  stored: "large",
  async attack(target) {
    await Promise.all([
      crowd(target, 1, () => send(target, { path: "/v1/kv?prefix=large-&limit=1&keys_only=1" })),
      crowd(target, 64, () => send(target, { path: "/v1/kv/missing" })),
    ]);
  },
};
