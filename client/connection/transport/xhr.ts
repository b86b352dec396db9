/**
 * Uploads in browsers. Their `fetch` reports no progress, and sends no stream over HTTP/1.1. So the
 * body becomes a Blob, which the browser can keep on its disk, and `XMLHttpRequest` sends it.
 */
import { unlessAborted } from "../../base/time.ts";
import { answerWithBody, type HttpAnswer, type RequestHead, type UploadBody } from "./transport.ts";

/** The members of `XMLHttpRequest` in use. The client compiles without the types of browsers. */
interface Xhr extends EventTarget {
  responseType: string;
  readonly status: number;
  readonly response: ArrayBuffer;
  readonly upload: { onprogress: (event: { readonly loaded: number }) => void };
  open(method: string, url: string): void;
  setRequestHeader(name: string, value: string): void;
  getResponseHeader(name: string): string | null;
  send(body: Blob): void;
  abort(): void;
}

/** Returns whether the runtime has `XMLHttpRequest`. */
export function hasXhr(): boolean {
  return "XMLHttpRequest" in globalThis;
}

/** Implements `Transport.upload`. */
export async function uploadWithXhr(
  { url, headers }: RequestHead,
  body: UploadBody,
  signal: AbortSignal,
): Promise<HttpAnswer> {
  const blob = body.blob() ?? (await unlessAborted(blobOf(body.chunks()), [signal]));
  signal.throwIfAborted();
  const xhr = new (Reflect.get(globalThis, "XMLHttpRequest") as new () => Xhr)();
  xhr.open("PUT", url);
  xhr.responseType = "arraybuffer";
  Object.entries(headers).forEach(([name, value]) => xhr.setRequestHeader(name, value));
  xhr.upload.onprogress = ({ loaded }) => body.onSent(loaded);
  await new Promise((resolve, reject) => {
    xhr.addEventListener("load", resolve);
    xhr.addEventListener("loadend", () => reject(new Error("the connection has failed")));
    signal.addEventListener("abort", () => xhr.abort());
    xhr.send(blob);
  });
  const head = { status: xhr.status, header: (name: string) => xhr.getResponseHeader(name) };
  return answerWithBody(head, new Uint8Array(xhr.response));
}

async function blobOf(chunks: AsyncIterable<Uint8Array>): Promise<Blob> {
  const parts: Blob[] = [];
  for await (const chunk of chunks) {
    parts.push(new Blob([chunk as Uint8Array<ArrayBuffer>]));
  }
  return new Blob(parts);
}
