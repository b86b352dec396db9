/** Arguments, names of keys, times to live and callbacks, as all adapters use them. */
import { createHash } from "node:crypto";

/** Options of every adapter. */
export interface AdapterOptions {
  /** The beginning of all keys of the adapter. It must end with a slash. */
  readonly prefix?: string | undefined;
}

/** A callback in the style of Node.js. */
export type Callback<Result> = (error: Error | null, result?: Result) => void;

/** Longest time to live that a node accepts in milliseconds: ten years. */
export const ttlMsMax: number = 3650 * 86_400_000;

/** Two segments and a prefix of 200 bytes fit into the default limit for keys. */
const segmentBytesMax = 400;
const digestMark = "%#";

/** Throws unless the client has these methods, and the options have only these names. */
export function checkArguments<Client, Options extends AdapterOptions>(
  client: Client,
  methods: readonly (keyof Client)[],
  options: Options,
  names: readonly (keyof Options & string)[] = ["prefix"],
): void {
  if (!methods.every((method) => typeof client?.[method] === "function")) {
    throw new TypeError("the store needs a Flotilla client or a view, and then its options");
  }
  if (typeof options !== "object" || options === null) {
    throw new TypeError('the options of the store must be an object, such as { prefix: "a/" }');
  }
  for (const [name, value] of Object.entries(options)) {
    if (value !== undefined && !names.some((known) => known === name)) {
      throw new TypeError(`the options of the store: unknown "${name}"; use ${names.join(", ")}`);
    }
  }
}

/** Returns the prefix of an adapter. The final slash keeps `cache/` apart from `cache2/`. */
export function prefixOf({ prefix }: AdapterOptions, standard: string): string {
  if (prefix !== undefined && !(typeof prefix === "string" && prefix.endsWith("/"))) {
    throw new TypeError(`the prefix must be a text that ends with a slash, such as "${standard}"`);
  }
  return prefix ?? standard;
}

/**
 * Returns the part of a key that stands for any text. It has no separator (`/` or `|`), and no
 * brace that would begin a tag. A long text is replaced by its digest.
 */
export function segmentOf(name: string | number): string {
  const escaped = String(name).replace(
    /[%/|{\p{Surrogate}]/gu,
    (c) => `%${c.charCodeAt(0).toString(16)}`,
  );
  return Buffer.byteLength(escaped) <= segmentBytesMax
    ? escaped
    : digestMark + createHash("sha256").update(escaped).digest("hex");
}

/** Returns the text that a segment stands for, or null if the segment is a digest. */
export function textOfSegment(segment: string): string | null {
  return segment.startsWith(digestMark)
    ? null
    : segment.replace(/%(d...|..)/g, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
}

/** Returns the nearest time to live that a node accepts. */
export function ttlOf(ms: number): number {
  return Math.min(Math.max(Math.ceil(ms), 1), ttlMsMax);
}

/** Calls `callback` once with the outcome of `work`, even if the callback throws. */
export function report<Result>(work: Promise<Result>, callback?: Callback<Result>): void {
  work.then(
    (result) => callback?.(null, result),
    (error: Error) => callback?.(error),
  );
}
