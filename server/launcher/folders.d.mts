/** Number of files that a folder of bundles keeps. */
export const filesMax: number;

/** Returns the folder for the compile cache of Node.js, or null if there is no safe one. */
export function compileCacheFolder(): string | null;
