import { once } from "node:events";
import { connect, createServer, type AddressInfo, type Socket } from "node:net";
import type { TestContext } from "node:test";

/**
 * A proxy between a node and its callers. It can reset connections or drop all data, and it records
 * the traffic.
 */
export interface Proxy {
  readonly address: string;
  /** Resets all connections. */
  readonly cut: () => void;
  readonly swallow: (swallow: boolean) => void;
  /** Limits the present connections to this many bytes every 10 ms. New ones have no limit. */
  readonly throttle: (bytes: number) => void;
  /**
   * Returns the recorded bytes since the last call: `asked` from callers, `answered` from the node.
   */
  readonly overheard: () => { readonly asked: Buffer; readonly answered: Buffer };
}

/** Starts a proxy to the address `target` on loopback. It stops at the end of the test. */
export async function startProxy(t: TestContext, target: string): Promise<Proxy> {
  const sockets = new Set<Socket>();
  let isSwallowing = false;
  let asked: Buffer[] = [];
  let answered: Buffer[] = [];
  const server = createServer((near) => {
    const far = connect(Number(target.split(":")[1]), "127.0.0.1");
    for (const [from, to] of [[near, far] as const, [far, near] as const]) {
      sockets.add(from);
      from.on("data", (bytes) => {
        (from === near ? asked : answered).push(bytes);
        if (!isSwallowing) {
          to.write(bytes);
        }
      });
      from.on("error", () => {});
      from.on("close", () => {
        sockets.delete(from);
        to.destroy();
      });
    }
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const cut = () => {
    for (const socket of sockets) {
      socket.resetAndDestroy();
    }
  };
  t.after(() => {
    cut();
    server.close();
  });
  const { port } = server.address() as AddressInfo;
  return {
    address: `127.0.0.1:${port}`,
    cut,
    swallow: (swallow) => {
      isSwallowing = swallow;
    },
    throttle: (bytes) => {
      const present = [...sockets].map((socket) => socket.pause());
      const timer = setInterval(() => {
        present.forEach((socket) => socket.read(Math.min(bytes, socket.readableLength)));
      }, 10);
      t.after(() => clearInterval(timer));
    },
    overheard: () => {
      const all = { asked: Buffer.concat(asked), answered: Buffer.concat(answered) };
      asked = [];
      answered = [];
      return all;
    },
  };
}
