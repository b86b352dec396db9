import { html, nothing } from "lit-html";
import { ApiError, identity, request } from "../api.js";
import { formatBytes } from "../format.js";

/**
 * An upload or a download. It goes on while the user looks at other keys.
 *
 * @typedef {{ title: string, doneBytes: number, totalBytes: number, cancel: () => void }} Transfer
 */

/** Time after which the browser has certainly opened a Blob that it saves. */
const blobMs = 60_000;
const redrawMs = 100;

/** @type {Set<Transfer>} */
const running = new Set();

addEventListener("beforeunload", (event) => running.size > 0 && event.preventDefault());

/** Shows the progress of all transfers. */
export function transfers() {
  return running.size === 0
    ? nothing
    : [...running].map(
        ({ title, doneBytes, totalBytes, cancel }) =>
          html`<p class="row">
            ${title}
            <progress aria-label=${title} max=${totalBytes} value=${doneBytes}></progress>
            ${formatBytes(doneBytes)} of ${formatBytes(totalBytes)}
            <button class="quiet" @click=${cancel}>Stop</button>
          </p>`,
      );
}

/**
 * Stores a file, which the browser reads as it sends it. `fetch` would report no progress.
 *
 * @param {string} path
 * @param {Record<string, string>} headers
 * @param {File} file
 * @param {() => void} redraw
 */
export async function uploadFile(path, headers, file, redraw) {
  const xhr = new XMLHttpRequest();
  xhr.open("PUT", `.${path}`);
  xhr.responseType = "json";
  for (const [name, value] of Object.entries({ ...identity(), ...headers })) {
    xhr.setRequestHeader(name, value);
  }
  let isSent = false;
  xhr.upload.addEventListener("load", () => (isSent = true));
  await show(`Uploading ${file.name}`, file.size, redraw, (transfer) => {
    transfer.cancel = () => xhr.abort();
    xhr.upload.addEventListener("progress", ({ loaded }) => (transfer.doneBytes = loaded));
    xhr.send(file);
    return new Promise((resolve) => xhr.addEventListener("loadend", resolve));
  });
  if (xhr.status === 0) {
    throw new Error(
      isSent
        ? "The node has not answered. The file may have been stored."
        : "The upload has ended early. Nothing was stored.",
    );
  }
  if (xhr.status >= 300) {
    throw new ApiError(xhr.status, xhr.response ?? {});
  }
}

/**
 * Saves a value as a file. Without a token, the browser downloads it by itself. A link cannot carry
 * a token, so with one the value goes through a Blob, which the browser can keep on its disk.
 *
 * @param {string} path
 * @param {string} name
 * @param {number} sizeBytes
 * @param {() => void} redraw
 */
export async function downloadFile(path, name, sizeBytes, redraw) {
  if (identity() === null) {
    saveLink(`.${path}`, name);
  } else {
    const title = `Downloading ${name}`;
    saveBlob(await show(title, sizeBytes, redraw, (each) => blobOf(path, each)), name);
  }
}

/**
 * @param {Blob} blob
 * @param {string} name
 */
export function saveBlob(blob, name) {
  const href = URL.createObjectURL(blob);
  setTimeout(() => URL.revokeObjectURL(href), blobMs);
  saveLink(href, name);
}

/**
 * @param {string} href
 * @param {string} download
 */
function saveLink(href, download) {
  Object.assign(document.createElement("a"), { href, download }).click();
}

/**
 * @param {string} path
 * @param {Transfer} transfer
 */
async function blobOf(path, transfer) {
  const stop = new AbortController();
  transfer.cancel = () => stop.abort();
  const { body } = await request(path, { signal: stop.signal, cache: "no-store" });
  const counter = new TransformStream({
    transform(chunk, controller) {
      transfer.doneBytes += chunk.length;
      controller.enqueue(chunk);
    },
  });
  // The Blob has the page's origin, so it must not get a type that a browser would run.
  const headers = { "content-type": "application/octet-stream" };
  return new Response(body?.pipeThrough(counter), { headers }).blob().catch(() => {
    throw new Error("The download has ended early. Nothing was saved.");
  });
}

/**
 * Shows a transfer while `run` works on it.
 *
 * @template T
 * @param {string} title
 * @param {number} totalBytes
 * @param {() => void} redraw
 * @param {(transfer: Transfer) => Promise<T>} run
 */
async function show(title, totalBytes, redraw, run) {
  const transfer = { title, doneBytes: 0, totalBytes, cancel: () => {} };
  const timer = setInterval(redraw, redrawMs);
  running.add(transfer);
  try {
    return await run(transfer);
  } finally {
    running.delete(transfer);
    clearInterval(timer);
    redraw();
  }
}
