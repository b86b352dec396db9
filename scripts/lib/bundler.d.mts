/** Returns the code of a program, and the files that it was made of. */
export function bundle(
  name: "server" | "start",
  suffix: ".ts" | ".js",
): Promise<{ readonly code: string; readonly inputs: readonly string[] }>;

/** Returns the names, versions, licenses and notices of the packages of these files. */
export function licensesOf(inputs: readonly string[]): string;
