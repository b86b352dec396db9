import assert from "node:assert/strict";
import { test } from "node:test";
import type { HelloRequest } from "../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { peerCredentials } from "../../cluster/transport/credentials.ts";
import { GrpcTransport } from "../../cluster/transport/grpc-transport.ts";
import { NodeId } from "../../cluster/types.ts";
import { defaultConfig } from "../../server/base/config/config.ts";
import { DeadNodeDetector } from "../../server/control/reconfiguration/dead-nodes.ts";
import { helloBeforeStart } from "../../server/node/membership/identify.ts";
import { sendCheckNotices } from "../../server/node/process/check-notices.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { savePeers } from "../../storage/directory/peers-file.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const n2 = NodeId("n2");

test("a node is not replaced while its check advances, but if it repeats or stalls", () => {
  const map = { nodes: [{ id: n2, state: "active" }] } as unknown as ClusterMap;
  let nowMs = 0;
  let isConnected = false;
  const silence = new DeadNodeDetector({
    nodeId: NodeId("n1"),
    clock: () => nowMs,
    isConnected: () => isConnected,
    leadsMeta: () => true,
    replaceAfterMs: 2500,
  });
  const isSilentAfter = (reports: readonly number[]): boolean => {
    for (const checkedBytes of reports) {
      silence.tick(map);
      nowMs += 1000;
      silence.checking(n2, checkedBytes);
    }
    return silence.hasNews(map, []);
  };
  assert.equal(isSilentAfter([1, 2, 3, 4, 5, 6]), false);
  assert.equal(isSilentAfter([1, 6, 6]), true);
  isConnected = true;
  silence.tick(map);
  isConnected = false;
  assert.equal(isSilentAfter([1, 2, 3, 4]), false);
});

test("a checking node reports to peers that are not in its settings", async (context) => {
  const data = await temporaryDirectory(context);
  const config = defaultConfig({ data, nodeId: n2, replaceAfterMs: 1000 });
  const directory = await DataDirectory.open({ path: data, nodeId: n2, clusterId: null });
  await directory.remember({ clusterId: "blue" });
  await directory.close();
  const heard: HelloRequest[] = [];
  const own = () => helloBeforeStart(defaultConfig({}), "peer");
  const peer = new GrpcTransport({ listenAddress: "127.0.0.1:0", own });
  context.after(() => peer.stop());
  await peer.start({
    onFrame() {},
    onSnapshot: () => Promise.resolve(0),
    onPeerConnected() {},
    onPeerDisconnected() {},
    onHello: (request) => Promise.reject(new Error(`request ${heard.push(request)} is refused`)),
  });
  await savePeers(data, [`127.0.0.1:${peer.port}`]);

  const progress = { checkedBytes: 0, totalBytes: 2 ** 41 };
  const ended = new AbortController();
  context.after(() => ended.abort());
  void sendCheckNotices(config, peerCredentials(), progress, ended.signal);
  for (const bytes of [5, 2 ** 40]) {
    progress.checkedBytes = bytes;
    const { hello } = await eventually("a notice", limits.settleMs, () =>
      Promise.resolve(heard.find(({ checkedBytes }) => checkedBytes === bytes) ?? null),
    );
    assert.equal(hello.instanceId, directory.identity.instanceId);
  }
});
