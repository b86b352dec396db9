import type { HostileCase } from "../hostile-case.ts";
import { crowd, head, openSocket, pause, sendUnread } from "../sockets.ts";

export const endlessHeads: HostileCase = {
  name: "endless-heads",
  does: "sends a head that does not end on each of 2,000 connections, a line a second",
  stored: "nothing",
  attack: (target) =>
    crowd(target, 2000, async () => {
      const socket = await openSocket(target);
      socket?.write("GET /v1/kv/a HTTP/1.1\r\nHost: localhost\r\n");
      while (socket?.writable && !target.signal.aborted) {
        await pause(target, 1000);
        socket.write(`X-A: ${"a".repeat(1000)}\r\n`);
      }
    }),
};

export const parkedHeads: HostileCase = {
  name: "parked-heads",
  does: "pipelines requests behind a stream: without Host, with Expect, or with 990 headers",
  stored: "nothing",
  async attack(target) {
    const stream = head("GET", "/v1/events");
    const headers = Array.from({ length: 990 }, (_, at) => `Ab${at}: cd${at}`);
    await Promise.all([
      sendUnread(target, 300, stream + "GET / HTTP/1.1\r\n\r\n".repeat(3600)),
      sendUnread(target, 300, stream + head("GET", "/", ["Expect: x"]).repeat(1000)),
      sendUnread(target, 300, stream + head("GET", "/livez", headers).repeat(15)),
    ]);
  },
};
