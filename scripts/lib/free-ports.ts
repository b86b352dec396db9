import { randomInt } from "node:crypto";
import { createServer, type Server } from "node:net";

/**
 * The ports are divided into blocks. The kernel takes ports for outgoing connections from
 * a higher range, so no client can occupy one of these ports.
 */
const ports = { first: 10_000, perBlock: 200, blocks: 100 };
/** Unused ports after each range, because nodes that join a cluster later take them. */
const gap = 5;
let ownBlock: Promise<number> | undefined;
let nextOffset = 1;

/**
 * Returns the first of `count` consecutive free ports. They come from a block that belongs to this
 * process, so another process cannot take the port of a node that is down for a moment.
 */
export async function freePorts(count: number): Promise<number> {
  const block = await (ownBlock ??= claimBlock());
  for (let attempt = 0; attempt < ports.perBlock; attempt += 1) {
    const offset = nextOffset + count + gap > ports.perBlock ? 1 : nextOffset;
    nextOffset = offset + count + gap;
    const first = block + offset;
    const areFree = await Promise.all(Array.from({ length: count }, (_, at) => isFree(first + at)));
    if (areFree.every(Boolean)) {
      return first;
    }
  }
  throw new Error("no free ports");
}

/** Claims a block by listening on its first port until this process ends. Returns that port. */
async function claimBlock(): Promise<number> {
  for (let attempt = 0; attempt < 10 * ports.blocks; attempt += 1) {
    const first = ports.first + ports.perBlock * randomInt(ports.blocks);
    if ((await listenOn(first)) !== null) {
      return first;
    }
  }
  throw new Error("no free block of ports");
}

async function isFree(port: number): Promise<boolean> {
  const server = await listenOn(port);
  await server?.[Symbol.asyncDispose]();
  return server !== null;
}

function listenOn(port: number): Promise<Server | null> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(null));
    server.listen(port, "127.0.0.1", () => resolve(server.unref()));
  });
}
