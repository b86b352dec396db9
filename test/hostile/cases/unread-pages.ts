import type { HostileCase } from "../hostile-case.ts";
import { head, sendUnread } from "../sockets.ts";

const pipelined = 1500;

export const unreadPages: HostileCase = {
  name: "unread-pages",
  does: `pipelines ${pipelined} requests for /openapi.json and /metrics on each of 50 connections and reads nothing`,
  stored: "nothing",
  attack(target) {
    const pair = head("GET", "/openapi.json") + head("GET", "/metrics");
    return sendUnread(target, 50, pair.repeat(pipelined / 2));
  },
};
