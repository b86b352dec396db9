import { type HostileCase, largePath } from "../hostile-case.ts";
import { crowd, head, openSocket, send, untilOver } from "../sockets.ts";

const pipelined = 300;

export const grownValues: HostileCase = {
  name: "grown-values",
  does: "appends nothing to values of 1 MiB, 400 requests at a time",
  stored: "large",
  attack: (target) =>
    crowd(target, 400, (place, round) =>
      send(target, { method: "POST", path: `${largePath(place + round)}?op=append` }),
    ),
};

export const pipelinedAppends: HostileCase = {
  name: "pipelined-appends",
  does: `pipelines ${pipelined} appends to values of 1 MiB on each of 20 connections`,
  stored: "large",
  attack: (target) =>
    crowd(target, 20, async (place) => {
      const socket = await openSocket(target);
      const appends = Array.from({ length: pipelined }, (_, at) =>
        head("POST", `${largePath(place + at)}?op=append`, ["Content-Length: 0"]),
      );
      socket?.write(appends.join(""));
      await untilOver(target);
    }),
};

export const earlyAppends: HostileCase = {
  name: "early-appends",
  does: "sends batches that write a new value of 1 MB and append to it 127 times",
  stored: "nothing",
  attack: (target) =>
    crowd(target, 8, (place, round) => {
      const key = `early-${place}-${round}`;
      const appends = Array.from({ length: 127 }, () => ({ op: "append", key, value: "y" }));
      const operations = [{ op: "put", key, value: "x".repeat(1_000_000) }, ...appends];
      return send(target, {
        method: "POST",
        path: "/v1/batch",
        body: JSON.stringify({ operations }),
      });
    }),
};
