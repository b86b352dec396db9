/**
 * Parses JSON without the losses of `JSON.parse`, which rounds large numbers, keeps only the last
 * of two members with the same name, and does not say in which line a value stands.
 */
import { FileError, lineFeedsIn } from "./text-file.ts";

/** A JSON value with the line in which it begins. The `value` of a number is its exact text. */
export type JsonNode = { readonly line: number } & (
  | { readonly type: "object"; readonly value: ReadonlyMap<string, JsonNode> }
  | { readonly type: "list"; readonly value: readonly JsonNode[] }
  | { readonly type: "text"; readonly value: string }
  | { readonly type: "number"; readonly value: string }
  | { readonly type: "literal"; readonly value: boolean | null }
);

const depthMax = 1000;
const numberPattern = /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/;

/** Parses the text of a file. Throws a `FileError` for the first mistake. */
export function parseJson(text: string, file: string): JsonNode {
  const parser = new Parser(text, file);
  const node = parser.value(parser.next(), 0);
  parser.expect(parser.next(), "");
  return node;
}

/** Returns a value as `JSON.stringify` writes it, but with all digits of its numbers. */
export function jsonText(node: JsonNode): string {
  switch (node.type) {
    case "object": {
      // An object puts names that are numbers first.
      const members = Object.entries(Object.fromEntries(node.value));
      return `{${members.map(([name, each]) => `${JSON.stringify(name)}:${jsonText(each)}`).join()}}`;
    }
    case "list":
      return `[${node.value.map(jsonText).join()}]`;
    case "number":
      return node.value;
    case "text":
    case "literal":
      return JSON.stringify(node.value);
  }
}

/** Writes `1.0` as `1`, as the client does. Keeps a number that would lose digits or its sign. */
function numberText(source: string): string {
  const digits = (text: string): string => text.replace(/e.*|[-.]/gi, "").replace(/^0+|0+$/g, "");
  const short = String(Number(source));
  const isSame = digits(short) === digits(source) && !Object.is(Number(source), -0);
  return source.length < 100 && /[.e]/i.test(source) && isSame ? short : source;
}

class Parser {
  readonly #text: string;
  readonly #file: string;
  readonly #token = /([ \t\r\n]*)([\w.+-]+|[^]?)/uy;
  #line = 1;

  constructor(text: string, file: string) {
    this.#text = text;
    this.#file = file;
  }

  /** Returns the next word, mark or quoted text. Returns "" at the end. */
  next(): string {
    const [, space = "", token = ""] = this.#token.exec(this.#text) ?? [];
    this.#line += token === "" ? 0 : lineFeedsIn(space);
    if (token !== '"') {
      return token;
    }
    const start = this.#token.lastIndex - 1;
    let end = start + 1;
    while (end < this.#text.length && this.#text[end] !== '"') {
      end += this.#text[end] === "\\" ? 2 : 1;
    }
    this.#token.lastIndex = end + 1;
    return this.#text.slice(start, end + 1);
  }

  expect(token: string, wanted: string): void {
    if (token !== wanted) {
      this.#unexpected(token, wanted === "" ? "the end" : `"${wanted}"`);
    }
  }

  value(token: string, depth: number): JsonNode {
    const line = this.#line;
    if (depth > depthMax) {
      this.#fail(`the JSON is nested more than ${depthMax} levels deep`);
    }
    if (token === "{") {
      const members = new Map<string, JsonNode>();
      this.#each("}", (first) => {
        const name = this.#string(first, "a name in double quotes");
        if (members.has(name)) {
          this.#fail(`"${name}" is given twice`);
        }
        this.expect(this.next(), ":");
        members.set(name, this.value(this.next(), depth + 1));
      });
      return { line, type: "object", value: members };
    }
    if (token === "[") {
      const items: JsonNode[] = [];
      this.#each("]", (first) => items.push(this.value(first, depth + 1)));
      return { line, type: "list", value: items };
    }
    if (/^(true|false|null)$/.test(token)) {
      return { line, type: "literal", value: token === "null" ? null : token === "true" };
    }
    return numberPattern.test(token)
      ? { line, type: "number", value: numberText(token) }
      : { line, type: "text", value: this.#string(token, "a value") };
  }

  /** Calls `read` with the first token of each item, up to the mark `close`. */
  #each(close: string, read: (first: string) => void): void {
    let token = this.next();
    for (let isFirst = true; token !== close; isFirst = false) {
      if (!isFirst && token !== ",") {
        this.#unexpected(token, `"," or "${close}"`);
      }
      read(isFirst ? token : this.next());
      token = this.next();
    }
  }

  #string(token: string, wanted: string): string {
    if (!token.startsWith('"')) {
      this.#unexpected(token, wanted);
    }
    try {
      return JSON.parse(token) as string;
    } catch {
      return this.#fail(
        "not valid JSON: a text has a line break, a bad escape or no closing quote",
      );
    }
  }

  #unexpected(token: string, wanted: string): never {
    const found = token === "" ? "the end" : JSON.stringify(token.slice(0, 20));
    this.#fail(`not valid JSON: expected ${wanted}, but found ${found}`);
  }

  #fail(cause: string): never {
    throw new FileError(this.#file, this.#line, cause);
  }
}
