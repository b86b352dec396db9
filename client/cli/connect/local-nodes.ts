// Finds the cluster of a command that has no addresses. The first local port that accepts a
// connection decides which cluster is meant.
import { connect } from "node:net";
import { after } from "../../base/time.ts";
import type { Endpoints } from "../../connection/nodes/endpoints.ts";
import { NodeTransport } from "../../connection/transport/node-transport.ts";
import {
  ConnectError,
  TlsError,
  type HttpAnswer,
  type HttpRequest,
  type RequestHead,
  type UploadBody,
} from "../../connection/transport/transport.ts";

const probeMs = 300;

/** The ports of the nodes that `flotilla dev` and docker-compose.yml start. */
export const devPorts: readonly number[] = [8081, 8082, 8083];

/** A transport that repeats the search for a local node after each refused connection. */
export class LocalTransport extends NodeTransport {
  /** Null once a port was found open, or a request may have reached a cluster. */
  #search: (() => Promise<void>) | null = null;

  /** Leads `endpoints` to the first open port: that of its own address, or one of `devPorts`. */
  async findNodes(endpoints: Endpoints, hasToken: boolean): Promise<void> {
    const usual = endpoints.choose(null, new Set()).url;
    const { protocol } = new URL(usual);
    const devUrls = devPorts.map((port) => `${protocol}//localhost:${port}`);
    // Without TLS, a guess would show the token to any program at that port.
    const guesses = hasToken && protocol === "http:" ? [] : devUrls;
    this.#search = async () => {
      const url = await firstOpen([usual, ...devUrls]);
      if (url !== null && this.#search !== null) {
        this.#search = null;
        // Nodes in containers advertise addresses that this machine cannot reach.
        endpoints.startAt(url, devUrls.includes(url) ? guesses : []);
      }
    };
    await this.#search();
  }

  override send(request: HttpRequest, signal: AbortSignal): Promise<HttpAnswer> {
    return this.#searchIfRefused(super.send(request, signal));
  }

  override upload(target: RequestHead, body: UploadBody, signal: AbortSignal): Promise<HttpAnswer> {
    return this.#searchIfRefused(super.upload(target, body, signal));
  }

  async #searchIfRefused(sending: Promise<HttpAnswer>): Promise<HttpAnswer> {
    try {
      const answer = await sending;
      this.#search = null;
      return answer;
    } catch (error) {
      if (error instanceof ConnectError && !(error instanceof TlsError)) {
        await this.#search?.();
      } else {
        this.#search = null;
      }
      throw error;
    }
  }
}

/** Returns the first of these URLs whose port accepts connections, or null. */
async function firstOpen(urls: readonly string[]): Promise<string | null> {
  for (const url of urls) {
    if (await accepts(new URL(url))) {
      return url;
    }
  }
  return null;
}

function accepts({ protocol, hostname, port }: URL): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(Number(port || (protocol === "https:" ? 443 : 80)), hostname);
    const end = (isOpen: boolean): void => {
      timer.cancel();
      socket.destroy();
      resolve(isOpen);
    };
    const timer = after(probeMs, () => end(false));
    socket.on("connect", () => end(true));
    socket.on("error", () => end(false));
  });
}
