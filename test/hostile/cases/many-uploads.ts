import { type HostileCase, largePath } from "../hostile-case.ts";
import { crowd, head, openSocket, pause } from "../sockets.ts";

const connections = 4000;
const bodyBytes = 256 * 1024;

export const manyUploads: HostileCase = {
  name: "many-uploads",
  does: `opens ${connections} connections, and then sends a value of 256 KiB on all of them at once`,
  stored: "nothing",
  attack(target) {
    const start = head("PUT", largePath(0), [`Content-Length: ${bodyBytes}`]);
    const request = Buffer.from(start + "x".repeat(bodyBytes));
    return crowd(target, 1, async () => {
      const sockets = [];
      while (sockets.length < connections && !target.signal.aborted) {
        sockets.push(await openSocket(target));
      }
      sockets.forEach((socket) => socket?.write(request));
      await pause(target, 2000);
      sockets.forEach((socket) => socket?.destroy());
    });
  },
};
