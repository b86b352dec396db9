import { FileError, lineFeedsIn } from "../base/text-file.ts";
import { itemCharactersMax, quoted } from "./items.ts";

/** One value of a JSON text. */
export interface JsonValue {
  readonly value: unknown;
  /** The value as it is written. Numbers have all their digits here. */
  readonly text: string;
  readonly line: number;
}

/**
 * Reads JSON of any size. The caller steps into the outer arrays and objects, and takes the values
 * in them one at a time. This class only finds where a value ends; `JSON.parse` reads it.
 */
export class JsonReader {
  /** The line of the next character. */
  line = 1;
  readonly #pieces: AsyncIterator<string>;
  readonly #name: string;
  #piece = "";
  #at = 0;

  constructor(pieces: AsyncIterable<string>, name: string) {
    this.#pieces = pieces[Symbol.asyncIterator]();
    this.#name = name;
  }

  /** Skips white space, and returns the next character. Returns null at the end of the file. */
  async peek(): Promise<string | null> {
    do {
      for (; this.#at < this.#piece.length; this.#at++) {
        const character = this.#piece.charAt(this.#at);
        // Files that were joined have byte order marks in the middle.
        if (character.trim() !== "") {
          return character;
        }
        this.line += character === "\n" ? 1 : 0;
      }
    } while (await this.#nextPiece());
    return null;
  }

  /** Takes the next value as a whole. */
  async value(): Promise<JsonValue> {
    if ((await this.peek()) === null) {
      throw this.#error("the file ends too early");
    }
    const end = new ValueEnd();
    let text = "";
    let isWhole = false;
    do {
      const at = end.find(this.#piece, this.#at);
      isWhole = at !== null;
      text += this.#piece.slice(this.#at, at ?? undefined);
      this.#at = at ?? this.#piece.length;
      if (text.length > itemCharactersMax) {
        throw this.#error("the value that begins here is too long, or does not end");
      }
    } while (!isWhole && (await this.#nextPiece()));
    const result = { value: this.#parse(text, isWhole), text, line: this.line };
    this.line += lineFeedsIn(text);
    return result;
  }

  /** Steps into an array. The caller must take one value in each step. */
  elements(): AsyncGenerator<void> {
    return this.#steps("[", "]");
  }

  /** Steps into an object, and yields each name. The caller must take the value of each name. */
  async *names(): AsyncGenerator<string> {
    for await (const _ of this.#steps("{", "}")) {
      await this.#expect('"');
      const { value } = await this.value();
      await this.#take(":");
      yield String(value);
    }
  }

  async *#steps(open: string, close: string): AsyncGenerator<void> {
    await this.#take(open);
    if ((await this.peek()) === close) {
      this.#at++;
      return;
    }
    do {
      yield;
    } while ((await this.#take(",", close)) === ",");
  }

  async #take(...allowed: readonly string[]): Promise<string> {
    const character = await this.#expect(...allowed);
    this.#at++;
    return character;
  }

  async #expect(...allowed: readonly string[]): Promise<string> {
    const character = await this.peek();
    if (character === null || !allowed.includes(character)) {
      const found = character === null ? "the end of the file" : quoted(character);
      throw this.#error(`expected ${allowed.join(" or ")}, but found ${found}`);
    }
    return character;
  }

  #parse(text: string, isWhole: boolean): unknown {
    try {
      return JSON.parse(text);
    } catch (error) {
      if (text === "" || (!isWhole && /^["[{]/.test(text))) {
        throw this.#error(
          text === "" ? "a value is missing" : "the value that begins here does not end",
        );
      }
      const { message } = error as Error;
      // In an indented object, the mistake is on a later line than the opening brace.
      const position = /^\{\s*\n/.test(text) ? /at position (\d+)/.exec(message)?.[1] : 0;
      this.line += lineFeedsIn(text.slice(0, Number(position ?? 0)));
      throw this.#error(message.replace(/( in JSON)? at position.*|, (\.\.\.)?".*/s, ""));
    }
  }

  async #nextPiece(): Promise<boolean> {
    const next = await this.#pieces.next();
    this.#piece = next.done === true ? "" : next.value;
    this.#at = 0;
    return next.done !== true;
  }

  #error(cause: string): FileError {
    const printable = cause.replace(/\p{Cc}/gu, "?");
    return new FileError(this.#name, this.line, `not valid JSON: ${printable}`);
  }
}

const inString = /["\\\n]/g;
const inBrackets = /["[\]{}]/g;
const inWord = /["[\]{},\s]/g;

/** Finds the end of one value, which can be spread over several pieces of text. */
class ValueEnd {
  #depth = 0;
  #isInString = false;
  /** Number of characters to skip in the next piece, because this one has ended with `\`. */
  #skip = 0;

  /** Returns the position after the value, or null if the value continues in the next piece. */
  find(piece: string, start: number): number | null {
    let at = start + this.#skip;
    for (;;) {
      const pattern = this.#isInString ? inString : this.#depth > 0 ? inBrackets : inWord;
      pattern.lastIndex = at;
      if (!pattern.test(piece)) {
        this.#skip = Math.max(0, at - piece.length);
        return null;
      }
      at = pattern.lastIndex;
      const character = piece.charAt(at - 1);
      if (character === "\\") {
        at++;
      } else if (character === '"') {
        this.#isInString = !this.#isInString;
      } else if (character === "[" || character === "{") {
        this.#depth++;
      } else if (pattern === inBrackets) {
        this.#depth--;
      } else {
        // A number or a word has ended, or a string has a line break, which `JSON.parse` refuses.
        return at - 1;
      }
      if (this.#depth === 0 && !this.#isInString) {
        return at;
      }
    }
  }
}
