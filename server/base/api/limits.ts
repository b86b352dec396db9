import { type ErrorCode, ServiceError } from "./errors.ts";

/** The highest value of `--key-bytes-max`. */
export const storedKeyBytesMax = 4096;

const memory = "follows from --memory-budget";
const dayMs = 86_400_000;

/** For each limit: the words before its value, its unit, and its flag if it is not fixed. */
const limits = {
  key: ["a key may have", "bytes", "--key-bytes-max"],
  value: ["a value in one piece may have", "bytes", "--value-bytes-max"],
  largeValue: ["a large value may have", "bytes", "--large-value-bytes-max"],
  operations: ["a batch or transaction may have", "parts in all", "--batch-operations-max"],
  jsonBody: ["a body of JSON may have", "bytes", "--batch-bytes-max"],
  batchAnswer: ["the answer to a batch may have", "bytes of values", "--batch-bytes-max"],
  restoreBody: ["a request of a restore may have", "bytes", "follows from --value-bytes-max"],
  transactionValues: ["a transaction may read", "bytes of values"],
  number: ["a number may have", "digits"],
  lockValue: ["the value of a lock may have", "bytes"],
  lockBody: ["a request for a lock may have", "bytes"],
  pageItems: ["a page may have", "items", "--page-items-max"],
  pageBytes: ["a page may have", "bytes", "--page-bytes-max"],
  ttl: ["a time to live may last", "ms"],
  delay: ["a delay may last", "ms"],
  duration: ["it may be", "ms"],
  timeout: ["a timeout or a wait may last", "ms", "--request-timeout-max-ms"],
  headersTime: ["the headers may take", "ms", "--headers-timeout-ms"],
  bodyTime: ["a whole request may take", "ms", "--body-timeout-ms"],
  silence: ["a stream may be silent for", "ms", "--body-timeout-ms"],
  requests: ["a node may have", "requests in progress", "--inflight-requests-max"],
  clientRequests: ["a client may have", "requests in progress", "half of --inflight-requests-max"],
  transactions: ["a node may have", "open transactions"],
  clientTransactions: ["a client may have", "open transactions on a node"],
  memory: ["all requests may use", "bytes", memory],
  clientMemory: ["a client may use", "bytes", memory],
  requestMemory: ["one request may use", "bytes", memory],
  deadlines: ["their deadlines may use", "bytes", memory],
  watchers: ["a node may have", "watches and waits", memory],
  transfers: ["a node may have", "uploads and downloads", memory],
  clientTransfers: ["a client may have", "uploads and downloads", memory],
} as const;

/** A limit that a request can meet. */
export type LimitName = keyof typeof limits;

/** Returns a clause such as `a key may have up to 1024 bytes (--key-bytes-max)`. */
export function limitText(name: LimitName, max: number): string {
  const [subject, unit, flag] = limits[name];
  const time = max % dayMs === 0 ? `${max / dayMs}d` : `${max}ms`;
  const amount = unit === "ms" ? time : `${max} ${unit}`;
  return `${subject} up to ${amount}${flag === undefined ? "" : ` (${flag})`}`;
}

/** Returns the text for too long a batch or transaction: `problem`, the limit, and advice. */
export function tooManyParts(problem: string, max: number): string {
  const advice = "each read, comparison and write is a part, so divide the work into several calls";
  return `${problem}; ${limitText("operations", max)}; ${advice}`;
}

/** Returns the error for a size beyond a limit. Its text is `problem`, the limit, and `advice`. */
export function sizeRefusal(
  code: ErrorCode,
  problem: string,
  name: LimitName,
  bytesMax: number,
  advice?: string,
): ServiceError {
  const detail = `${problem}; ${limitText(name, bytesMax)}${advice ? `; ${advice}` : ""}`;
  return new ServiceError(code, detail, { extra: { limit_bytes: bytesMax } });
}
