/** Returns the bundle of a program. Returns null in a clone that cannot build a current one. */
export function findBundle(name: "server" | "start"): { readonly path: string } | null;
