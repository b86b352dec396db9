import { EventEmitter } from "node:events";
import type { Http2Session, IncomingHttpHeaders, ServerHttp2Stream } from "node:http2";
import type { Server } from "@grpc/grpc-js";
import { peerMethods } from "./peer-proto.ts";

/**
 * Sets the flow-control window for frames that an acceptor receives. Must be called after the
 * connection injector was created.
 *
 * grpc-js applies its option for the window only to clients, so a dialler could send only 64 KiB
 * per round trip. It has no public access to its HTTP/2 servers. If a later release renames the
 * field, the window stays small, and a test fails.
 *
 * Snapshots keep the small window, because their sender paces itself by the receiver's speed.
 * But a reader is often far away, where that window would allow less than 1 MB/s.
 */
export function setFrameWindow(server: Server, windowBytes: number, isReader: () => boolean): void {
  const widened = new WeakSet<Http2Session>();
  const onStream = ({ session }: ServerHttp2Stream, headers: IncomingHttpHeaders): void => {
    const hasFrames = headers[":path"] === peerMethods.stream.path;
    if ((hasFrames || isReader()) && session?.destroyed === false && !widened.has(session)) {
      widened.add(session);
      session.settings({ initialWindowSize: windowBytes });
      session.setLocalWindowSize(windowBytes);
    }
  };
  const http2Servers: unknown = Reflect.get(server, "http2Servers");
  for (const http2 of http2Servers instanceof Map ? http2Servers.keys() : []) {
    if (http2 instanceof EventEmitter) {
      http2.prependListener("stream", onStream);
    }
  }
}
