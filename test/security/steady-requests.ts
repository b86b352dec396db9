import { once } from "node:events";
import { Agent, request } from "node:https";
import { setTimeout as delay } from "node:timers/promises";
import { limits } from "../support/limits.ts";

const pauseMs = 5;

/** Settings of a client that sends requests until it is stopped. */
export interface SteadyRequestsOptions {
  readonly url: string;
  /** Certificates of the authorities that the client trusts. */
  readonly ca: string;
  /** Whether all requests use one connection. Otherwise, each request opens a new connection. */
  readonly keepsConnection: boolean;
}

/**
 * A client that writes and reads over TLS, one request after another. It never repeats a failed
 * request.
 */
export class SteadyRequests {
  /** Descriptions of the requests that have failed. */
  readonly failures: string[] = [];
  readonly #options: SteadyRequestsOptions;
  readonly #agent: Agent;
  readonly #done: Promise<void>;
  #count = 0;
  #connections = 0;
  #isStopping = false;

  constructor(options: SteadyRequestsOptions) {
    this.#options = options;
    const { ca, keepsConnection } = options;
    // Without a cache of sessions, each new connection checks the certificate of the node.
    this.#agent = new Agent({ ca, keepAlive: keepsConnection, maxCachedSessions: 0 });
    this.#done = this.#run();
  }

  /** Number of answered requests. */
  get count(): number {
    return this.#count;
  }

  /** Number of connections that the client has opened. */
  get connections(): number {
    return this.#connections;
  }

  async stop(): Promise<void> {
    this.#isStopping = true;
    await this.#done;
    this.#agent.destroy();
  }

  async #run(): Promise<void> {
    for (let at = 0; !this.#isStopping; at += 1) {
      const method = at % 2 === 0 ? "PUT" : "GET";
      try {
        const status = await this.#send(method);
        if (status >= 300) {
          this.failures.push(`${method} ${this.#options.url}: ${status}`);
        }
      } catch (error) {
        this.failures.push(`${method} ${this.#options.url}: ${String(error)}`);
      }
      this.#count += 1;
      await delay(pauseMs);
    }
  }

  async #send(method: string): Promise<number> {
    const sending = request(`${this.#options.url}/v1/kv/steady`, {
      method,
      agent: this.#agent,
      signal: AbortSignal.timeout(limits.stepMs),
    });
    sending.end(method === "PUT" ? "value" : undefined);
    const [answer] = await once(sending, "response");
    this.#connections += sending.reusedSocket ? 0 : 1;
    await once(answer.resume(), "end");
    return answer.statusCode;
  }
}
