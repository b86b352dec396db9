import type { Socket } from "node:net";

const messageBytesMax = 255;
const peekStepMs = 50;

/** Runs `talk`, which exchanges messages on a socket. Closes the socket after `timeoutMs`. */
export async function endAfter<Result>(
  timeoutMs: number,
  socket: Socket,
  talk: () => Promise<Result>,
): Promise<Result> {
  // An error also closes the socket, and `talk` notices that. So the error itself can be ignored.
  socket.on("error", () => {});
  const timer = setTimeout(() => socket.destroy(), timeoutMs);
  try {
    return await talk();
  } finally {
    clearTimeout(timer);
  }
}

/** Encodes a message: one byte for the length, and then at most 255 bytes of the parts. */
export function message(...parts: readonly Uint8Array[]): Buffer {
  const bytes = Buffer.concat([Buffer.of(0), ...parts]).subarray(0, 1 + messageBytesMax);
  bytes[0] = bytes.length - 1;
  return bytes;
}

/**
 * Sends bytes. Resolves when the socket has taken them. HTTP/2 must not begin earlier, because
 * Node.js ends the process if such a write completes on a socket that HTTP/2 already uses.
 */
export function send(socket: Socket, bytes: Uint8Array): Promise<void> {
  return new Promise((resolve, reject) => {
    socket.write(bytes, (error) => (error ? reject(error) : resolve()));
  });
}

/** Receives one message. Rejects under the same conditions as `take`. */
export async function receive(socket: Socket): Promise<Buffer> {
  const [length = 0] = await take(socket, 1);
  return length === 0 ? Buffer.alloc(0) : take(socket, length);
}

/**
 * Returns the next `length` bytes, and leaves them to the next reader. Null if they do not arrive
 * within `patienceMs`. A stall counts as one step of the wait, because the other node may have
 * stalled, too.
 */
export async function peek(
  socket: Socket,
  length: number,
  patienceMs: number,
): Promise<Buffer | null> {
  const patience = new AbortController();
  let waitedMs = 0;
  const timer = setInterval(() => {
    waitedMs += peekStepMs;
    if (waitedMs >= patienceMs) {
      // After a stall, timers run before sockets are read. Bytes that have arrived must count.
      setImmediate(() => patience.abort());
    }
  }, peekStepMs);
  const start = await take(socket, length, patience.signal).catch(() => null);
  clearInterval(timer);
  if (start !== null) {
    socket.unshift(start);
  }
  return start;
}

/**
 * Reads exactly `length` bytes from a socket and leaves the rest for the next reader. Nothing else
 * may read the socket meanwhile. Rejects if the socket closes too early, or if `signal` aborts.
 */
export function take(socket: Socket, length: number, signal?: AbortSignal): Promise<Buffer> {
  const { promise, resolve, reject } = Promise.withResolvers<Buffer>();
  const onReadable = () => {
    const bytes: unknown = socket.read(length);
    if (Buffer.isBuffer(bytes)) {
      // If the stream has ended, `read` may return fewer bytes.
      settle(() => (bytes.length === length ? resolve(bytes) : onEnd()));
    }
  };
  const onEnd = () => settle(() => reject(new Error("the connection was closed")));
  const onAbort = () => settle(() => reject(new Error("nothing arrived in time")));
  const settle = (act: () => void) => {
    socket.off("readable", onReadable).off("end", onEnd).off("close", onEnd);
    signal?.removeEventListener("abort", onAbort);
    act();
  };
  socket.on("readable", onReadable).on("end", onEnd).on("close", onEnd);
  signal?.addEventListener("abort", onAbort);
  if (socket.destroyed) {
    onEnd();
  } else {
    onReadable();
  }
  return promise;
}
