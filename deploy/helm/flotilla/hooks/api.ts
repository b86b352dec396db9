import type { IncomingMessage } from "node:http";
import { request } from "node:https";
import { text } from "node:stream/consumers";

/** The answer to an HTTP request. */
export interface Answer {
  readonly status: number;
  readonly body: string;
}

/** Sends a request to Kubernetes or to Flotilla. Rejects if no answer arrives. */
export type Api = (method: string, path: string, body?: object) => Promise<Answer>;

/** The name of a StatefulSet, and the number of pods that the release wants. */
export interface WantedSet {
  readonly name: string;
  readonly count: number;
}

/** An error that waiting does not mend. */
export class Refusal extends Error {}

const requestMs = 30_000;

/** Returns an API that asks for its token before each request, because tokens are renewed. */
export function httpsApi(url: string, ca: () => string, token: () => string): Api {
  return async (method, path, body) => {
    const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
    const headers = {
      authorization: `Bearer ${token().trim()}`,
      accept: "application/json",
      ...(body === undefined ? {} : { "content-type": type }),
    };
    const signal = AbortSignal.timeout(requestMs);
    const options = { method, headers, ca: ca(), agent: false, signal };
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request(`${url}${path}`, options, resolve)
        .on("error", reject)
        .end(body === undefined ? undefined : JSON.stringify(body));
    });
    return { status: response.statusCode ?? 0, body: await text(response) };
  };
}

/** Returns the JSON of an answer, or null for 404. Throws for other failures. */
export function bodyOf<Body>({ status, body }: Answer): Body | null {
  if (status === 404) {
    return null;
  }
  if (status >= 300) {
    throw new Error(`status ${status}: ${body}`);
  }
  return JSON.parse(body) as Body;
}
