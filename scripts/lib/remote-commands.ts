import { rm } from "node:fs/promises";
import { connect, createServer, type Server } from "node:net";
import { text } from "node:stream/consumers";

/**
 * Accepts commands of other programs on a Unix socket. Each connection sends one line and receives
 * the answer of `run`.
 */
export async function serveCommands(
  path: string,
  run: (line: string) => Promise<string>,
): Promise<Server> {
  await rm(path, { force: true });
  const server = createServer({ allowHalfOpen: true }, (socket) => {
    socket.on("error", () => socket.destroy());
    // The plain iterator would close the socket before the answer.
    text(socket.iterator({ destroyOnReturn: false }))
      .then(run)
      .then(
        (answer) => socket.end(answer),
        (error: unknown) => socket.end(String(error)),
      );
  });
  await new Promise<void>((resolve, reject) => {
    server.once("error", reject);
    server.listen(path, resolve);
  });
  return server;
}

/** Sends a command to `serveCommands`. Resolves to null if no program listens at this path. */
export function sendCommand(path: string, line: string): Promise<string | null> {
  return new Promise((resolve, reject) => {
    const socket = connect(path);
    socket.once("error", (error: NodeJS.ErrnoException) => {
      if (error.code === "ENOENT" || error.code === "ECONNREFUSED") {
        resolve(null);
      } else {
        reject(error);
      }
    });
    socket.once("connect", () => {
      socket.end(line);
      text(socket).then(resolve, reject);
    });
  });
}
