import { type HostileCase, largePath } from "../hostile-case.ts";
import { head, sendUnread } from "../sockets.ts";

const pipelined = 1900;

export const unreadAnswers: HostileCase = {
  name: "unread-answers",
  does: `pipelines ${pipelined} GETs of 1 MiB on each of 3 connections and reads nothing`,
  stored: "large",
  async attack(target) {
    const requests = Array.from({ length: pipelined }, (_, at) => head("GET", largePath(at)));
    await sendUnread(target, 3, requests.join(""));
  },
};
