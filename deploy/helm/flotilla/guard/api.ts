import type { IncomingMessage } from "node:http";
import { request, type RequestOptions } from "node:https";
import { text } from "node:stream/consumers";

/** The answer to an HTTP request. */
export interface Answer {
  readonly status: number;
  readonly body: string;
}

/** Sends a request to Kubernetes or to Flotilla. Rejects if no answer arrives. */
export type Api = (method: string, path: string, body?: object) => Promise<Answer>;

/** Thrown if a server does not accept the token of a request. */
export class Denial extends Error {}

const requestMs = 15_000;

/**
 * Returns an API that asks for its token before each request, because the file may change. The
 * kubelet renews the token of the account only until the pod is deleted.
 */
export function httpsApi(url: string, tls: RequestOptions, bearer: () => string): Api {
  return async (method, path, body) => {
    const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
    const headers = {
      authorization: `Bearer ${bearer().trim()}`,
      accept: "application/json",
      ...(body === undefined ? {} : { "content-type": type }),
    };
    const signal = AbortSignal.timeout(requestMs);
    const options = { ...tls, method, headers, agent: false, signal };
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request(`${url}${path}`, options, resolve)
        .on("error", reject)
        .end(body === undefined ? undefined : JSON.stringify(body));
    });
    return { status: response.statusCode ?? 0, body: await text(response) };
  };
}

/** Returns the JSON of an answer, or null for 404. Throws for other failures. */
export function bodyOf<Body>(answer: Answer): Body | null {
  return answer.status === 404 ? null : successOf<Body>(answer);
}

/** Returns whether a token is refused. Without a majority, a node says so with 503. */
export function refusesToken({ status, body }: Answer): boolean {
  return status === 401 || (status === 503 && body.includes('"unconfirmed":"unauthenticated"'));
}

/** Returns the JSON of an answer. Throws for every failure. */
export function successOf<Body>({ status, body }: Answer): Body {
  if (status >= 300) {
    throw new (status === 403 || refusesToken({ status, body }) ? Denial : Error)(
      `status ${status}: ${body}`,
    );
  }
  return JSON.parse(body) as Body;
}
