import { badRequest } from "../../base/errors.ts";

/*
 * Proxies normalize paths. They decode escapes such as `%2F`, merge slashes, and resolve `.` and
 * `..`. Some also treat `\` as a slash, or remove a final slash, a final dot, or the text after
 * `;`. They leave queries unchanged.
 */

/**
 * Returns whether a name arrives byte for byte if it is written into a path without escapes.
 * Arriving as an equivalent path is not enough: a node refuses the retry of a write if its path
 * differs, and the retry may take another way than the first attempt.
 */
export function survivesInPath(name: string): boolean {
  return /^[\w.~:@/-]+$/.test(name) && !/^\/|[./](\/|$)/.test(name);
}

/**
 * Returns the name of a user, role, token, node, job or shard as one segment of a path. Throws for
 * a name that could lead to another path, such as `ann/../bob`. No such name is valid.
 */
export function segmentOf(name: string): string {
  if (/^\.{0,2}$|[/\\;%]/.test(name)) {
    throw badRequest(`${JSON.stringify(name)} is not a valid name or id`);
  }
  return encodeURIComponent(name);
}
