import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:http2";
import { test } from "node:test";
import { openMetadata } from "../../cluster/transport/handshake.ts";
import { defaultLimits } from "../../cluster/transport/limits.ts";
import { peerMethods } from "../../cluster/transport/peer-proto.ts";
import { startGrpc } from "./grpc-harness.ts";

test("a dialler may send a whole window of frames without waiting", async (t) => {
  const n1 = await startGrpc(t, { id: "n1" });
  const n2 = await startGrpc(t, { id: "n2" });
  n1.transport.setPeers([{ id: n2.id, address: "127.0.0.1:1" }]);
  const session = connect(`http://${n1.address}`).on("error", () => {});
  t.after(() => session.destroy());
  const stream = session.request({
    ...openMetadata(n2.hello, n1.id).toHttp2Headers(),
    ":method": "POST",
    ":path": peerMethods.stream.path,
    "content-type": "application/grpc",
  });
  stream.on("error", () => {});
  await once(stream, "response");
  assert.equal(session.remoteSettings.initialWindowSize, defaultLimits.windowBytes);
  assert.equal(session.state.remoteWindowSize, defaultLimits.windowBytes);
});
