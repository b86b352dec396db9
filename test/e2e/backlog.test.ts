import { connect } from "node:net";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { until } from "../support/eventually.ts";

const skip = process.platform !== "linux" && "other systems keep only 128 connections";

test(
  "connections that arrive during a stall all wait for their node",
  { skip },
  async (context) => {
    const { cluster, urls } = await startCluster(context, { nodes: 1, replicationFactor: 1 });
    const [{ pid }] = cluster.nodes;
    process.kill(pid, "SIGSTOP");
    // Node.js has room for 511 by default.
    const port = Number(new URL(urls[0]).port);
    const sockets = Array.from({ length: 700 }, () => connect(port, "127.0.0.1"));
    try {
      await until("all are connected", () => sockets.every((socket) => !socket.connecting));
    } finally {
      sockets.forEach((socket) => socket.destroy());
      process.kill(pid, "SIGCONT");
    }
  },
);
