import type { HostileCase } from "../hostile-case.ts";
import { head, sendUnread } from "../sockets.ts";

export const unreadScans: HostileCase = {
  name: "unread-scans",
  does: "begins 500 streams of all keys and reads nothing",
  stored: "large",
  attack: (target) =>
    sendUnread(target, 500, head("GET", "/v1/kv", ["Accept: application/x-ndjson"])),
};

export const unreadStates: HostileCase = {
  name: "unread-states",
  does: "opens 500 watches of the whole state and reads nothing",
  stored: "large",
  attack: (target) => sendUnread(target, 500, head("GET", "/v1/watch?initial=1")),
};
