import { state } from "../state.js";
import { bytesOf, folderOf, hexDigits } from "./names.js";

/**
 * All that the address says about the view of keys. An empty `namespace` stands for the native
 * keys, and an empty `key` for none. `isNew` shows the form for a new key.
 *
 * @typedef {{ namespace: string, folder: Bytes, filter: Bytes, key: Bytes, isNew: boolean }} Place
 * @import { Bytes } from "./names.js"
 */

/** @type {Place} */
export const top = { namespace: "", folder: "", filter: "", key: "", isNew: false };

/** Returns the place in the address. Without one, it is the first that the user may read. */
export function currentPlace() {
  const query = /\?(.*)/s.exec(location.hash)?.[1];
  if (query === undefined) {
    return homeOf(readableStores()[0] ?? "");
  }
  // `URLSearchParams` would replace bytes that are not UTF-8.
  const values = new Map(
    query.split("&").map((pair) => {
      const [name, ...rest] = pair.split("=");
      const value = bytesOf(rest.join("=")).replaceAll(/%([\da-f]{2})/gi, (_, digits) =>
        String.fromCharCode(Number.parseInt(digits, 16)),
      );
      return [name, value];
    }),
  );
  const key = values.get("key") ?? "";
  const namespace = values.get("namespace") ?? "";
  const folder = values.get("folder") ?? folderOf(key);
  return {
    namespace,
    folder: folderOf(folder),
    filter: folder.slice(folderOf(folder).length) + (values.get("filter") ?? ""),
    key,
    isNew: values.has("new") && key === "" && namespace === "",
  };
}

/** @param {Place} place */
export function addressOf({ namespace, folder, filter, key, isNew }) {
  const pairs = [
    namespace !== "" && `namespace=${percent(namespace)}`,
    (key === "" || folder !== folderOf(key)) && `folder=${percent(folder)}`,
    filter !== "" && `filter=${percent(filter)}`,
    key !== "" && `key=${percent(key)}`,
    isNew && "new",
  ];
  return `#/keys?${pairs.filter(Boolean).join("&")}`;
}

/**
 * Returns the beginning of the keys that a place lists. The filter may be a pasted whole key.
 *
 * @param {Pick<Place, "folder" | "filter">} place
 */
export function prefixOf({ folder, filter }) {
  return filter.startsWith(folder) ? filter : folder + filter;
}

/** @param {Bytes} bytes */
export function percent(bytes) {
  return bytes.replaceAll(/[^\w/.:~-]/g, (each) => `%${hexDigits(each.charCodeAt(0))}`);
}

/**
 * Returns the top of a store, or the only prefix in it that the user may read.
 *
 * @param {string} namespace
 * @returns {Place}
 */
export function homeOf(namespace) {
  const [first = "", ...others] = grantedPrefixes("read", namespace);
  const folder = others.every((each) => each.startsWith(first)) ? first : "";
  return {
    ...top,
    namespace,
    folder: folderOf(folder),
    filter: folder.slice(folderOf(folder).length),
  };
}

/** Returns the names of all namespaces. */
function namespaceNames() {
  return (state.cluster?.shards ?? []).flatMap(({ namespace }) => namespace ?? []).sort();
}

/** Returns the stores in which the user may read something. The native keys come first. */
export function readableStores() {
  return ["", ...namespaceNames()].filter((name) => grantedPrefixes("read", name).length > 0);
}

/**
 * Returns whether the user has a permission for all keys with a prefix.
 *
 * @param {"read" | "write"} permission
 * @param {string} namespace
 * @param {Bytes} prefix
 */
export function mayUse(permission, namespace, prefix) {
  return grantedPrefixes(permission, namespace, true).some((each) => prefix.startsWith(each));
}

/**
 * Returns the prefixes in a store for which the user has a permission, in order. Roles name the key
 * K of the namespace N `namespaces/N/K`.
 *
 * @param {"read" | "write"} permission
 * @param {string} namespace
 * @param {boolean} [isLiteral] whether a grant for a namespace counts for native keys, as it does
 *   in the node
 * @returns {Bytes[]}
 */
export function grantedPrefixes(permission, namespace, isLiteral = false) {
  if (state.access?.is_on === false) {
    return [""];
  }
  const root = namespace === "" ? "" : `namespaces/${namespace}/`;
  return (state.access?.grants ?? [])
    .filter(({ permissions }) => permissions.includes(permission))
    .map(({ prefix }) => bytesOf(prefix))
    .filter((prefix) => prefix.startsWith(root) || root.startsWith(prefix))
    .filter((prefix) => isLiteral || root !== "" || !prefix.startsWith("namespaces/"))
    .map((prefix) => prefix.slice(root.length))
    .sort();
}
