import type { Socket } from "node:net";

/** Resolves when a connection has ended in any way. `events.once` would reject at a reset. */
export function untilClosed(socket: Socket): Promise<void> {
  return new Promise((resolve) => socket.on("error", () => {}).once("close", () => resolve()));
}
