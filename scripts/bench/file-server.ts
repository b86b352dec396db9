import { createReadStream } from "node:fs";
import { open, stat } from "node:fs/promises";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { pipeline } from "node:stream/promises";

/**
 * The baseline for large values. PUT writes its body to three files and syncs them. GET streams one
 * of them back. The argument is the directory. The program prints its port.
 */

const [directory = "."] = process.argv.slice(2);
const paths = ["a", "b", "c"].map((name) => join(directory, name));

async function store(request: IncomingMessage, response: ServerResponse): Promise<void> {
  const files = await Promise.all(paths.map((path) => open(path, "w")));
  for await (const chunk of request as AsyncIterable<Buffer>) {
    await Promise.all(files.map((file) => file.appendFile(chunk)));
  }
  await Promise.all(files.map((file) => file.sync().finally(() => file.close())));
  response.end();
}

async function send(response: ServerResponse): Promise<void> {
  const [path = ""] = paths;
  response.setHeader("content-length", (await stat(path)).size);
  await pipeline(createReadStream(path, { highWaterMark: 256 * 1024 }), response);
}

const server = createServer(
  { requestTimeout: 0, highWaterMark: 256 * 1024 },
  (request, response) => {
    (request.method === "PUT" ? store(request, response) : send(response)).catch((error: Error) => {
      console.error(error.message);
      response.destroy();
    });
  },
);
server.listen(0, "127.0.0.1", () => console.log((server.address() as AddressInfo).port));
