const quote = 0x22;
const backslash = 0x5c;
const space = 0x20;

/** Limits for each operation of a batch: its strings, and its other bytes except white space. */
const stringsPerOperation = 32;
const structurePerOperation = 512;

/**
 * Returns whether a JSON document is small enough in structure to be a batch of `operations`
 * operations.
 *
 * This check only looks for quotes, so it takes a millisecond for four megabytes. Without it, a
 * client could send four megabytes of nested lists or tiny members. Parsing them would block the
 * node for a quarter of a second.
 */
export function fitsOperations(json: Buffer, operations: number): boolean {
  const stringsMax = stringsPerOperation * (operations + 1);
  const structureMax = structurePerOperation * (operations + 1);
  let structure = 0;
  let at = 0;
  for (let strings = 0; strings <= stringsMax; strings += 1) {
    const open = json.indexOf(quote, at);
    structure += markCount(json, at, open < 0 ? json.length : open);
    if (structure > structureMax) {
      return false;
    }
    if (open < 0) {
      return true;
    }
    at = endOfString(json, open);
  }
  return false;
}

/** Returns the number of bytes from `from` to `to` that are not white space. */
function markCount(json: Buffer, from: number, to: number): number {
  let count = 0;
  for (let at = from; at < to; at += 1) {
    count += (json[at] ?? 0) > space ? 1 : 0;
  }
  return count;
}

/** Returns the position after the string that begins at `open`, or the end of the document. */
function endOfString(json: Buffer, open: number): number {
  for (
    let close = json.indexOf(quote, open + 1);
    close >= 0;
    close = json.indexOf(quote, close + 1)
  ) {
    let slashes = 0;
    while (json[close - 1 - slashes] === backslash) {
      slashes += 1;
    }
    if (slashes % 2 === 0) {
      return close + 1;
    }
  }
  return json.length;
}
