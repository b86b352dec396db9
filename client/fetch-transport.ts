import { Sha256 } from "./large/sha256.ts";
import { hasXhr, uploadWithXhr } from "./large/xhr.ts";
import type { Hash, HttpAnswer, HttpRequest, Transport, UploadBody } from "./transport.ts";

/** Sends requests with `fetch`, for browsers and other runtimes. */
export class FetchTransport implements Transport {
  async send(request: HttpRequest, signal: AbortSignal): Promise<HttpAnswer> {
    const { method, url, headers } = request;
    const body = request.body === null ? null : Uint8Array.from(request.body);
    return answerOf(await fetch(url, { method, headers, body, signal, cache: "no-store" }));
  }

  async upload(
    request: Pick<HttpRequest, "url" | "headers">,
    body: UploadBody,
    signal: AbortSignal,
  ): Promise<HttpAnswer> {
    if (hasXhr()) {
      return uploadWithXhr(request, body, signal);
    }
    const chunks = body.chunks()[Symbol.asyncIterator]();
    let doneBytes = 0;
    const pull = async (controller: ReadableStreamDefaultController): Promise<void> => {
      body.onSent(doneBytes);
      const next = await chunks.next();
      doneBytes += next.done === true ? 0 : next.value.length;
      return next.done === true
        ? controller.close()
        : controller.enqueue(new Uint8Array(next.value));
    };
    signal.addEventListener("abort", () => void chunks.return?.().catch(() => {}));
    const stream = new ReadableStream({ pull }, { highWaterMark: 0 });
    // To follow a redirect, `fetch` would keep a copy of the whole body.
    const how = { method: "PUT", body: stream, duplex: "half", redirect: "error" } as const;
    return answerOf(await fetch(request.url, { ...how, headers: request.headers, signal }));
  }

  sha256(): Hash {
    return new Sha256();
  }

  /** Does nothing: the browser closes idle connections itself. */
  close(): void {}
}

function answerOf(response: Response): HttpAnswer {
  return {
    status: response.status,
    header: (name) => response.headers.get(name),
    bytes: async () => new Uint8Array(await response.arrayBuffer()),
    chunks: () => chunksOf(response),
    cancel: () => void response.body?.cancel().catch(() => {}),
  };
}

/** Reads a body with a reader, because some browsers cannot iterate over a stream. */
async function* chunksOf(response: Response): AsyncGenerator<Uint8Array> {
  const reader = response.body?.getReader();
  try {
    for (;;) {
      const next = await reader?.read();
      if (next === undefined || next.done) {
        return;
      }
      yield next.value;
    }
  } finally {
    await reader?.cancel().catch(() => {});
  }
}
