/** Returns a path as one argument of a command in a shell. */
export function shellWord(path: string): string {
  return /^[\w./@:+=-]+$/.test(path) ? path : `'${path.replaceAll("'", "'\\''")}'`;
}
