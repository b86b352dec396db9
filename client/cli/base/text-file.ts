import { UsageError } from "./input.ts";

/** A mistake in a file. The message names the file, the line and the cause. */
export class FileError extends UsageError {
  constructor(file: string, line: number, cause: string) {
    super(`${file}, line ${line}: ${cause}`);
  }
}

/** Returns the number of line feeds in a text. */
export function lineFeedsIn(text: string): number {
  let count = 0;
  for (let at = text.indexOf("\n"); at !== -1; at = text.indexOf("\n", at + 1)) {
    count++;
  }
  return count;
}
