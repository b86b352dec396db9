// Nodes of tests load this file with --import.
import { subscribe } from "node:diagnostics_channel";
import { existsSync, promises, statSync } from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import type { Socket } from "node:net";
import { setTimeout as delay } from "node:timers/promises";
import { MovePeer } from "../../server/control/reconfiguration/arcs/move-peer.ts";

const flag = (name: string): string =>
  process.argv.find((each) => each.startsWith(`--${name}=`))?.slice(name.length + 3) ?? "";

// SIGUSR2 breaks all connections with other nodes, until the next one.
const sockets = new Set<Socket>();
let isCut = false;
const cut = () => isCut && sockets.forEach((socket) => socket.destroy(new Error("cut")));
const add = (socket: Socket): void => {
  sockets.add(socket.on("error", () => {}).on("close", () => sockets.delete(socket)));
  setImmediate(cut);
};
subscribe("net.client.socket", (message) => add((message as { socket: Socket }).socket));
subscribe("net.server.socket", (message) => {
  const { socket } = message as { socket: Socket };
  if (String(socket.localPort) === flag("peer-port")) {
    add(socket);
  }
});
process.on("SIGUSR2", () => {
  isCut = !isCut;
  cut();
});

// The node sees a disk of 256 MiB with its reserve and a file beside its directory.
const blocks = 256 * 2 ** 20;
const sizeOf = (path: string): number => statSync(path, { throwIfNoEntry: false })?.size ?? 0;
const statfs = () => {
  const bavail = blocks - sizeOf(`${flag("data")}.ballast`) - sizeOf(`${flag("data")}/reserve`);
  return Promise.resolve({ bsize: 1, frsize: 1, blocks, bavail });
};
Object.assign(promises, { statfs });
syncBuiltinESMExports();

// No arc move copies rows while the file `hold` lies beside the node's directory.
const { read } = MovePeer.prototype;
MovePeer.prototype.read = async function (wanted, from) {
  while (wanted === "copy" && existsSync(`${flag("data")}/../hold`)) {
    await delay(50);
  }
  return read.call(this, wanted, from);
};
