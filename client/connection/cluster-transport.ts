import type { Endpoints } from "./nodes/endpoints.ts";
import type {
  Hash,
  HttpAnswer,
  HttpRequest,
  Transport,
  UploadBody,
} from "./transport/transport.ts";
import { answerNames, headerNames } from "./http/wire.ts";
import { sendToMeantCluster } from "./meant-cluster.ts";

/**
 * Passes requests on to the cluster that is meant, and records for each address whether its cluster
 * is closed.
 */
export class NoticingTransport implements Transport {
  /** Whether reads accept the last state of a closed cluster. */
  allowsClosed = false;
  readonly #inner: Transport;
  readonly #endpoints: Endpoints;

  constructor(inner: Transport, endpoints: Endpoints) {
    this.#inner = inner;
    this.#endpoints = endpoints;
  }

  send(request: HttpRequest, signal: AbortSignal): Promise<HttpAnswer> {
    return sendToMeantCluster(this.#endpoints, request, (named) => this.sendToAny(named, signal));
  }

  /** Like `send`, for a question about a node itself, whatever its cluster is. */
  async sendToAny(request: HttpRequest, signal: AbortSignal): Promise<HttpAnswer> {
    const sent = this.allowsClosed
      ? { ...request, headers: { ...request.headers, [headerNames.allowClosed]: "true" } }
      : request;
    return this.#noticed(request.url, await this.#inner.send(sent, signal));
  }

  async upload(
    request: Pick<HttpRequest, "url" | "headers">,
    body: UploadBody,
    signal: AbortSignal,
  ): Promise<HttpAnswer> {
    const answer = await sendToMeantCluster(this.#endpoints, request, (named) =>
      this.#inner.upload(named, body, signal),
    );
    return this.#noticed(request.url, answer);
  }

  sha256(): Hash {
    return this.#inner.sha256();
  }

  async prepare(url: string, signal: AbortSignal): Promise<void> {
    await this.#inner.prepare?.(url, signal);
  }

  close(): void {
    this.#inner.close();
  }

  #noticed(url: string, answer: HttpAnswer): HttpAnswer {
    const isClosed = answer.header(answerNames.closed) === "true";
    // The error of a proxy says nothing about the cluster.
    if (isClosed || answer.status < 500) {
      this.#endpoints.heard(url, isClosed);
    }
    return answer;
  }
}
