/** One HTTP request, as a transport sends it. */
export interface HttpRequest {
  readonly method: string;
  readonly url: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array | null;
  /**
   * Receives true while the request waits for a new connection, and false when it is sent. A
   * transport that cannot tell does not call it.
   */
  readonly onConnecting?: (isConnecting: boolean) => void;
}

/** The beginning of an HTTP answer. The body is read with exactly one of the two methods. */
export interface HttpAnswer {
  readonly status: number;
  /** Returns a header by its name in lower case. */
  header(name: string): string | null;
  /** Reads the whole body. */
  bytes(): Promise<Uint8Array>;
  /** Reads the body as it arrives. Ending the loop closes the connection. */
  chunks(): AsyncIterable<Uint8Array>;
}

/** Sends HTTP requests. There is one implementation for Node.js and one for browsers. */
export interface Transport {
  /**
   * Resolves when the headers have arrived. Rejects with a `ConnectError` if the request has
   * certainly not been sent, and with another error if that is unknown. `signal` also ends the
   * reading of the body.
   */
  send(request: HttpRequest, signal: AbortSignal): Promise<HttpAnswer>;
  /**
   * Resolves when the host name of a URL has been looked up, or when `signal` is aborted. A slow
   * resolver then does not count against a short time limit.
   */
  prepare?(url: string, signal: AbortSignal): Promise<void>;
  /** Closes idle connections. */
  close(): void;
}

/** The request was not sent, because there was no connection. */
export class ConnectError extends Error {
  override readonly name = "ConnectError";
}

/** Certificates for encrypted connections, as PEM text. */
export interface TlsOptions {
  /** Authority that has signed the certificates of the nodes. */
  readonly ca?: string | undefined;
  /** Certificate of this client, if the nodes ask for one. */
  readonly cert?: string | undefined;
  /** Private key of `cert`. */
  readonly key?: string | undefined;
}
