import { setTimeout as delay } from "node:timers/promises";
import { limits } from "./limits.ts";

/** An HTTP answer that was read completely. */
export interface Answer {
  readonly status: number;
  readonly headers: Headers;
  readonly text: string;
}

/** An HTTP request without its path. */
export interface Request {
  readonly method?: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string;
  /** Object to send as a JSON body. */
  readonly json?: object;
  /** Aborts the request. */
  readonly signal?: AbortSignal;
}

/** HTTP client for a cluster. It selects nodes by their index, and takes keys as text. */
export class Client {
  readonly urls: readonly string[];

  constructor(urls: readonly string[]) {
    this.urls = urls;
  }

  /** Sends one request to the node with this index, modulo the number of nodes. */
  async send(node: number, path: string, request: Request = {}): Promise<Answer> {
    const { method = "GET", headers = {}, json, signal = null } = request;
    const body = json === undefined ? request.body : JSON.stringify(json);
    const response = await fetch(`${this.urls[node % this.urls.length]}${path}`, {
      method,
      headers: json === undefined ? headers : { "content-type": "application/json", ...headers },
      body: body ?? null,
      signal,
    });
    return { status: response.status, headers: response.headers, text: await response.text() };
  }

  /**
   * Repeats a request until a node answers with a status below 500. The request must have the same
   * effect if it is executed twice.
   */
  async sendUntilAnswered(node: number, path: string, request: Request): Promise<Answer> {
    const deadline = performance.now() + limits.settleMs;
    for (;;) {
      const answer = await this.send(node, path, request).catch(() => null);
      if (answer !== null && answer.status < 500) {
        return answer;
      }
      if (performance.now() > deadline) {
        throw new Error(`${path} is not answered: ${answer?.status} ${answer?.text}`);
      }
      await delay(20);
    }
  }

  /** Writes a value. */
  put(node: number, key: string, body: string, query = ""): Promise<Answer> {
    return this.send(node, `${pathOf(key)}${query}`, { method: "PUT", body });
  }

  /** Reads a value. */
  get(node: number, key: string, query = "", headers: Request["headers"] = {}): Promise<Answer> {
    return this.send(node, `${pathOf(key)}${query}`, { headers });
  }
}

/** Returns the URL path of a key. */
export function pathOf(key: string): string {
  return `/v1/kv/${encodeURIComponent(key)}`;
}

/** Parses the JSON body of an answer. */
export function documentOf(answer: Answer): Readonly<Record<string, unknown>> {
  return JSON.parse(answer.text) as Readonly<Record<string, unknown>>;
}
