const warned = new Set<string>();

/** Prints a warning about a mistake in the program, unless it has been printed before. */
export function warnOnce(text: string): void {
  if (!warned.has(text)) {
    warned.add(text);
    console.warn(`flotilla: ${text}`);
  }
}

/** Warns if a list comes from a node that could not confirm it. */
export function warnIfStale(answer: Readonly<Record<string, unknown>>, what: string): void {
  if (answer["is_stale"] === true) {
    warnOnce(
      `this list of ${what} may be old, because the node cannot reach a majority of shard 0`,
    );
  }
}
