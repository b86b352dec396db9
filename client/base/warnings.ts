const warned = new Set<string>();

/** Prints a warning about a mistake in the program, unless it has been printed before. */
export function warnOnce(text: string): void {
  if (!warned.has(text)) {
    warned.add(text);
    console.warn(`flotilla: ${text}`);
  }
}
