import { decodeText } from "../../cluster/text-file.ts";
import { now, soon } from "../base/time.ts";

/** Time for which a file may be missing or empty while a program replaces it. */
const gapMsMax = 10_000;

/**
 * Returns the option `token` for a file whose token is renewed, such as a projected token of
 * Kubernetes. Throws if the file cannot be read now.
 */
export function tokenFile(path: string): () => string {
  const absolute = process.getBuiltinModule("node:path").resolve(path);
  const read = (): string => {
    const bytes = process.getBuiltinModule("node:fs").readFileSync(absolute);
    const token = decodeText(bytes, path).trim();
    if (!/^[\x21-\x7e]*$/.test(token)) {
      throw new Error(`${path} must contain one token and nothing else`);
    }
    return token;
  };
  return currentToken(read(), read);
}

/**
 * Returns a function that calls `read` once for all requests that start together. It keeps the last
 * token while the file is missing or empty for a moment.
 */
export function currentToken(first: string, read: () => string): () => string {
  let token = first;
  let isFresh = false;
  let gapEndMs: number | null = null;
  const isShortGap = (): boolean => token !== "" && now() < (gapEndMs ??= now() + gapMsMax);
  return () => {
    if (!isFresh) {
      try {
        const found = read();
        gapEndMs = found === "" ? gapEndMs : null;
        token = found === "" && isShortGap() ? token : found;
      } catch (error) {
        if (!isMissing(error) || !isShortGap()) {
          throw error;
        }
      }
      isFresh = true;
      soon(() => (isFresh = false));
    }
    return token;
  };
}

function isMissing(error: unknown): boolean {
  const { code, cause } = error as NodeJS.ErrnoException;
  return code === "ENOENT" || (cause !== undefined && isMissing(cause));
}
