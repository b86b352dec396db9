import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer, request, type IncomingMessage } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { freePorts } from "../support/cluster.ts";
import { listen } from "../support/sockets.ts";

/** The reason to skip tests that need an S3 server, or false. */
export const withoutSeaweed =
  spawnSync("weed", ["version"]).error !== undefined && "needs `weed`, from SeaweedFS";

export const credentials = { accessKey: "test-id", secretKey: "test-secret" };

/** Starts SeaweedFS on `host` until the end of the test. Returns the port for S3. */
export async function startSeaweed(context: TestContext, host = "127.0.0.1"): Promise<number> {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-s3-"));
  const identity = { name: "test", credentials: [credentials], actions: ["Admin"] };
  await writeFile(join(folder, "s3.json"), JSON.stringify({ identities: [identity] }));
  const first = await freePorts(8);
  const ports = ["s3", "master", "volume", "filer"].flatMap((part, at) => [
    `-${part}.port=${first + 2 * at}`,
    `-${part}.port.grpc=${first + 2 * at + 1}`,
  ]);
  const flags = [
    ...[`-ip=${host}`, `-ip.bind=${host}`, "-master.telemetry=false", `-dir=${folder}`],
    ...["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock"],
    ...["-filer.localSocket=filer.sock", "-master.volumeSizeLimitMB=256", "-volume.max=32"],
    ...["-master.raftHashicorp", "-volume.minFreeSpace=0"],
  ];
  const env = { PATH: process.env["PATH"], HOME: folder, TMPDIR: folder };
  const server = spawn("weed", ["server", ...ports, ...flags], {
    cwd: folder,
    env,
    stdio: "ignore",
  });
  const exited = once(server, "exit");
  context.after(async () => {
    server.kill("SIGKILL");
    await exited;
    await rm(folder, { recursive: true, force: true });
  });
  return first;
}

/** The fate of a request: `lose` drops the answer, `cut` drops all but the answer's start. */
export type Fate = "pass" | "refuse" | "lose" | "cut";

/** The way to the S3 server, on which a test can watch requests and cause faults. */
export interface Gateway {
  readonly url: string;
  /** Method and path of each request. */
  readonly requests: string[];
  decide: (line: string, message: IncomingMessage) => Fate;
}

export async function startGateway(context: TestContext, port: number): Promise<Gateway> {
  const server = createServer((incoming, outgoing) => {
    const { method, url: path, headers } = incoming;
    gateway.requests.push(`${method} ${path}`);
    const fate = gateway.decide(`${method} ${path}`, incoming);
    const drop = (): void => void incoming.socket.destroy();
    if (fate === "refuse") {
      return drop();
    }
    const options = { host: "127.0.0.1", port, method, path, headers, agent: false };
    const forwarded = request(options, (answer) => {
      answer.on("error", drop);
      if (fate === "lose") {
        answer.resume().on("end", drop);
        return;
      }
      outgoing.writeHead(answer.statusCode ?? 500, answer.headers);
      if (fate === "cut") {
        answer.once("data", (chunk: Buffer) => outgoing.write(chunk, drop));
      } else {
        answer.pipe(outgoing);
      }
    });
    incoming.pipe(forwarded.on("error", drop));
  });
  const url = `http://${await listen(context, server)}`;
  const gateway: Gateway = { url, requests: [], decide: () => "pass" };
  return gateway;
}
