import { Buffer } from "node:buffer";
import { ServiceError } from "../../base/api/errors.ts";

/** What the grammar of JSON allows next. `first_` also allows the end of the object or list. */
type Expected = "value" | "first_value" | "name" | "first_name" | "colon" | "comma" | "nothing";

const quote = 0x22;
const backslash = 0x5c;
/** Terraform refuses deeper documents, too. */
const depthMax = 10_000;
const wordCharactersMax = 4096;
const nameCharactersMax = 32;
const wordPattern = /^(-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?|true|false|null)$/;

/**
 * Finds out whether bytes are a state, while they pass in parts. A state is one complete JSON
 * object with numbers in `version` and `serial`, or with `encrypted_data` from OpenTofu.
 */
export class StateCheck {
  /** The member `serial`, which Terraform raises with each change. */
  serial: number | null = null;
  #expected: Expected = "value";
  /** The closing brackets of the open objects and lists. */
  readonly #open: string[] = [];
  #inString = false;
  #isEscaped = false;
  /** The beginning of the latest name in the outermost object. */
  #name = "";
  /** The number or literal that is being read. */
  #word = "";
  #hasVersion = false;
  #isEncrypted = false;
  #isBroken = false;

  /** Takes the next bytes. */
  add(part: Uint8Array): this {
    for (let at = 0; at < part.length && !this.#isBroken; at++) {
      const byte = part[at] ?? 0;
      if (this.#inString) {
        this.#readString(byte);
      } else if (byte !== 0x20 || this.#word !== "") {
        this.#readMark(String.fromCharCode(byte));
      }
    }
    return this;
  }

  /** Whether all bytes so far are a state. */
  get isState(): boolean {
    const isComplete = !this.#isBroken && this.#expected === "nothing" && this.#word === "";
    return isComplete && (this.#isEncrypted || (this.#hasVersion && this.serial !== null));
  }

  /** Throws unless all bytes so far are a state. */
  require(): void {
    if (!this.isState) {
      throw noState();
    }
  }

  /** Yields parts unchanged. Throws as soon as it is certain that they are no state. */
  async *checked(parts: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array, void> {
    for await (const part of parts) {
      if (this.add(part).#isBroken) {
        throw noState();
      }
      yield part;
    }
    this.require();
  }

  #readString(byte: number): void {
    if (byte === quote && !this.#isEscaped) {
      this.#inString = false;
      return;
    }
    this.#isBroken = byte < 0x20;
    this.#isEscaped = byte === backslash && !this.#isEscaped;
    const isOuterName = this.#expected === "colon" && this.#open.length === 1;
    if (isOuterName && this.#name.length < nameCharactersMax) {
      this.#name += String.fromCharCode(byte);
    }
  }

  #readMark(mark: string): void {
    if (!'{}[]:," \t\r\n'.includes(mark)) {
      this.#word += mark;
      this.#isBroken = this.#word.length > wordCharactersMax;
    } else {
      this.#isBroken = !this.#endWord() || !this.#follow(mark);
    }
  }

  /** Ends a number or a literal. Returns false if it is not valid at this position. */
  #endWord(): boolean {
    const word = this.#word;
    if (word === "") {
      return true;
    }
    this.#word = "";
    if (this.#open.length === 1 && /^\d{1,15}$/.test(word)) {
      this.#hasVersion ||= this.#name === "version";
      this.serial = this.#name === "serial" ? Number(word) : this.serial;
    }
    return wordPattern.test(word) && this.#step("value", "comma");
  }

  /** Returns false if the grammar does not allow this punctuation mark here. */
  #follow(mark: string): boolean {
    const open = this.#open;
    switch (mark) {
      case '"':
        this.#inString = true;
        if (this.#step("name", "colon")) {
          this.#name = open.length === 1 ? "" : this.#name;
          return true;
        }
        this.#isEncrypted ||= open.length === 1 && this.#name === "encrypted_data";
        return this.#step("value", "comma");
      case "{":
        return open.push("}") <= depthMax && this.#step("value", "first_name");
      case "[":
        return open.push("]") <= depthMax && this.#step("value", "first_value");
      case "}":
      case "]": {
        const mayEnd = this.#expected === "comma" || this.#expected.startsWith("first_");
        this.#expected = open.length === 1 ? "nothing" : "comma";
        return open.pop() === mark && mayEnd;
      }
      case ":":
        return this.#step("colon", "value");
      case ",":
        return open.length > 0 && this.#step("comma", open.at(-1) === "}" ? "name" : "value");
      default:
        return true;
    }
  }

  #step(found: Expected, next: Expected): boolean {
    const isAllowed = this.#expected.endsWith(found);
    this.#expected = isAllowed ? next : this.#expected;
    return isAllowed;
  }
}

function noState(): ServiceError {
  return new ServiceError(
    "bad_request",
    'this is no Terraform state, which is one complete JSON object with numbers in "version" and "serial"; nothing was changed. To remove a state, use DELETE',
  );
}

/** Returns the ID in the JSON of a lock, or null if it has none. */
export function lockIdOf(info: Uint8Array): string | null {
  try {
    const { ID: id } = JSON.parse(Buffer.from(info).toString()) as { readonly ID?: unknown };
    return typeof id === "string" && id !== "" ? id : null;
  } catch {
    return null;
  }
}
