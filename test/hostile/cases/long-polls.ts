import { type HostileCase, largeBytes, largePath } from "../hostile-case.ts";
import { crowd, head, pause, send, sendUnread } from "../sockets.ts";

export const longPolls: HostileCase = {
  name: "long-polls",
  does: "waits on 2,000 connections for a value of 1 MiB to change, changes it and reads nothing",
  stored: "large",
  async attack(target) {
    const path = largePath(0);
    const body = Buffer.alloc(largeBytes, "y");
    const { etag } = await send(target, { method: "HEAD", path });
    const poll = head("GET", `${path}?wait=60s`, [`If-None-Match: ${etag}`]);
    const waiting = sendUnread(target, 2000, poll);
    const changing = crowd(target, 1, async () => {
      await pause(target, 2000);
      await send(target, { method: "PUT", path, body });
    });
    await Promise.all([waiting, changing]);
  },
};

export const shortStreams: HostileCase = {
  name: "short-streams",
  does: "opens streams of events that end after a millisecond, 100 at a time",
  stored: "nothing",
  attack: (target) => crowd(target, 100, () => send(target, { path: "/v1/events?timeout=1ms" })),
};
