import { parseEnv } from "node:util";
import { FileLine, itemCharactersMax, type ImportItem, type ReadContext } from "./items.ts";

/** Matches the beginning of an assignment, and captures the name. */
export const assignment = /^\s*(?:export\s+)?([\p{L}\p{N}_./-]+)\s*=/u;
/** Matches a line without an assignment. */
export const comment = /^\s*(#|$)/;

/**
 * Reads a `.env` file as Node.js does. Its parser skips what it does not understand, so this
 * function passes it one assignment at a time, and refuses those of which it would drop a part.
 */
export async function* readEnv(
  pieces: AsyncIterable<string>,
  context: ReadContext,
): AsyncGenerator<ImportItem> {
  const lines = linesOf(pieces, context);
  for await (const [line, place] of lines) {
    if (comment.test(line)) {
      continue;
    }
    const [start, key] = assignment.exec(line) ?? [];
    if (start === undefined) {
      throw place.error("expected NAME=value");
    }
    let text = line.slice(start.length);
    const quote = /^\s*(["'`])/.exec(text)?.[1];
    if (quote === undefined && /^[^#]*(?<!\s)#/.test(text)) {
      throw place.error("# may begin a comment: put the value in quotes, or a space before #");
    }
    if (quote !== undefined) {
      text = await quotedText(text.trimStart(), lines, place);
    }
    yield place.item({ key, value: parseEnv(`VALUE=${text.trim()}\n`)["VALUE"] ?? "" });
  }
}

/** Returns a value with its quotes. Takes more lines until the closing quote. */
async function quotedText(
  first: string,
  lines: AsyncIterator<[string, FileLine]>,
  place: FileLine,
): Promise<string> {
  const quote = first.charAt(0);
  let text = first;
  for (let last = first.slice(1); !last.includes(quote); text += `\n${last}`) {
    const next = await lines.next();
    if (next.done === true || text.length > itemCharactersMax) {
      throw place.error("a quote is not closed");
    }
    [last] = next.value;
  }
  const end = text.indexOf(quote, 1) + 1;
  if (!comment.test(text.slice(end))) {
    throw place.error(`text follows the closing ${quote}; use other quotes around this value`);
  }
  return text.slice(0, end);
}

async function* linesOf(
  pieces: AsyncIterable<string>,
  context: ReadContext,
): AsyncGenerator<[string, FileLine]> {
  let rest = "";
  let number = 1;
  const split = (text: string): [string, FileLine][] =>
    text
      .replace(/\r$/, "")
      .split("\r")
      .map((line) => [line, new FileLine(context, number++)]);
  for await (const piece of pieces) {
    const [first = "", ...others] = piece.split("\n");
    rest += first;
    for (const next of others) {
      yield* split(rest);
      rest = next;
    }
    if (rest.length > itemCharactersMax) {
      throw new FileLine(context, number).error("the line is too long");
    }
  }
  yield* split(rest);
}
