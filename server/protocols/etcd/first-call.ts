/*
 * For `Status` and `Defragment`, the Go client 3.4 opens a connection with the whole URL of its
 * endpoint as `:authority`. Node.js refuses such a call, and has no option to accept it. So this
 * file reads the frames of a connection up to its first call, and overwrites that value.
 */
import type { Socket } from "node:net";
import { systemTimers } from "../../base/runtime/timers.ts";

const prefaceBytes = 24;
const headBytes = 9;
const frameTypes = { headers: 1, settings: 4, windowUpdate: 8 };
const emptySettings = Buffer.of(0, 0, 0, frameTypes.settings, 0, 0, 0, 0, 0);
const settingsAck = Buffer.of(0, 0, 0, frameTypes.settings, 1, 0, 0, 0, 0);
/** HPACK begins a new value of `:authority` with this byte, followed by its length. */
const newAuthority = 0x41;
const huffmanFlag = 0x80;
/** The beginnings of `http://` and `https://` in HPACK's Huffman code. */
const schemes = ["9d29aee30c", "9d29ad1718"].map((hex) => Buffer.from(hex, "hex"));
/** Time after which a connection without a call is passed on as it is. */
const firstCallTimeoutMs = 1000;
/** More than a client can send before it has received the server's settings and any answer. */
const heldBytesMax = 256 * 1024;

/** Calls `ready` with the socket paused, and with all bytes for HTTP/2 put back. */
export function repairFirstCall(socket: Socket, streamsMax: number, ready: () => void): void {
  let bytes = Buffer.alloc(0);
  let next = prefaceBytes;
  let [isGreeted, isAcknowledged, isDue] = [false, false, false];
  const timer = systemTimers.after(firstCallTimeoutMs, () => {
    isDue = true;
    passOnIfDue();
  });
  const passOn = (): void => {
    timer.cancel();
    socket.off("data", read).pause().unshift(bytes);
    ready();
  };
  const passOnIfDue = (): void =>
    isDue && isAcknowledged && !socket.destroyed ? passOn() : undefined;
  const read = (chunk: Buffer): void => {
    bytes = Buffer.concat([bytes, chunk]);
    if (!isGreeted && bytes.length >= prefaceBytes + headBytes) {
      // Go sends no settings of its own, and makes no call before it has those of the server.
      if (!bytes.subarray(prefaceBytes, prefaceBytes + headBytes).equals(emptySettings)) {
        return passOn();
      }
      isGreeted = true;
      socket.write(settingsWith(streamsMax));
    }
    for (let frame = frameAt(bytes, next); frame !== null; frame = frameAt(bytes, next)) {
      if (!isAcknowledged && frame.equals(settingsAck)) {
        // Node.js has not sent these settings, and would take their acknowledgement for an error.
        bytes = Buffer.concat([bytes.subarray(0, next), bytes.subarray(next + headBytes)]);
        isAcknowledged = true;
        continue;
      }
      if (frame[3] === frameTypes.headers) {
        overwriteUrl(frame);
      }
      isDue ||= frame[3] !== frameTypes.settings && frame[3] !== frameTypes.windowUpdate;
      next += frame.length;
    }
    return bytes.length > heldBytesMax ? void socket.destroy() : passOnIfDue();
  };
  socket.once("close", () => timer.cancel());
  socket.on("data", read).resume();
}

/** Returns settings with a limit of streams. Without one, a client may open any number at once. */
function settingsWith(streamsMax: number): Buffer {
  const frame = Buffer.of(0, 0, 6, frameTypes.settings, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0);
  frame.writeUInt32BE(streamsMax, frame.length - 4);
  return frame;
}

/** Returns the frame at an offset, or null if it is not complete. */
function frameAt(bytes: Buffer, at: number): Buffer | null {
  const end = bytes.length < at + headBytes ? Infinity : at + headBytes + bytes.readUIntBE(at, 3);
  return end > bytes.length ? null : bytes.subarray(at, end);
}

/**
 * Replaces a URL in `:authority` by as many letters as its code has bytes. The new value is shorter
 * than the URL, so the server's table of headers keeps every entry that the client's table has.
 */
function overwriteUrl(frame: Buffer): void {
  for (const at of schemes.map((scheme) => frame.indexOf(scheme, headBytes))) {
    const length = (frame[at - 1] ?? 0) - huffmanFlag;
    // A length of 127 or more takes several bytes.
    if (
      frame[at - 2] === newAuthority &&
      length > 0 &&
      length < 127 &&
      at + length <= frame.length
    ) {
      frame.fill("x", at, at + length).writeUInt8(length, at - 1);
    }
  }
}
