/** Whether this is Cloudflare Workers. */
export const isWorker: boolean =
  Object(Reflect.get(globalThis, "navigator")).userAgent === "Cloudflare-Workers";

/**
 * Whether this is an edge runtime: Cloudflare Workers, or that of Next.js. When a request has been
 * answered there, its timers and connections may vanish, and its promises then never settle. Parts
 * of Node.js exist there only as functions that throw.
 */
export const isEdge: boolean = "EdgeRuntime" in globalThis || isWorker;

/** Returns `process`. Bundlers for edge runtimes warn of each use of it that they can see. */
export function processOf(): NodeJS.Process {
  return Reflect.get(globalThis, "process");
}

/** Returns a module of Node.js. Throws in a runtime that has none. */
export const moduleOf: NodeJS.Process["getBuiltinModule"] = (id: string) =>
  processOf().getBuiltinModule(id);
