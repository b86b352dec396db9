import { type HostileCase, largeBytes, largePath, largeValues } from "../hostile-case.ts";
import { crowd, head, send, sendUnread } from "../sockets.ts";

export const slowWatchers: HostileCase = {
  name: "slow-watchers",
  does: "opens 300 watches that it never reads, and changes large values",
  stored: "nothing",
  async attack(target) {
    const body = Buffer.alloc(largeBytes / 4, "x");
    const watching = sendUnread(target, 300, head("GET", "/v1/watch?previous=1"));
    const writing = crowd(target, 4, (place) =>
      send(target, { method: "PUT", path: largePath(place), body }),
    );
    await Promise.all([watching, writing]);
  },
};

export const resumedWatches: HostileCase = {
  name: "resumed-watches",
  does: "resumes 2,000 watches before a change of 1 MiB, reads it, and stays connected",
  stored: "nothing",
  async attack(target) {
    const path = "/v1/watch?key=large-0";
    const events = await fetch(`http://${target.host}:${target.port}${path}&timeout=300ms`);
    const id = /^id: (.+)$/m.exec(await events.text())?.[1] ?? "";
    await send(target, { method: "PUT", path: largePath(0), body: Buffer.alloc(largeBytes, "x") });
    await crowd(target, 2000, () => send(target, { path, headers: { "last-event-id": id } }));
  },
};

export const unreadSharedWatches: HostileCase = {
  name: "unread-shared-watches",
  does: "opens 40 streams of 500 watches that it never reads, and changes large values",
  stored: "large",
  async attack(target) {
    const watches = Array.from({ length: 500 }, (_, id) => {
      return { id, query: `key=large-${id % largeValues}&previous=1&initial=${id % 2}` };
    });
    const json = JSON.stringify({ watches });
    const opening = head("POST", "/v1/watch", [`Content-Length: ${json.length}`]) + json;
    const body = Buffer.alloc(largeBytes, "x");
    const writing = crowd(target, 4, (place) =>
      send(target, { method: "PUT", path: largePath(place), body }),
    );
    await Promise.all([sendUnread(target, 40, opening), writing]);
  },
};
