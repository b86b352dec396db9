/**
 * Keeps what `JSON.parse` forgets of a text: the digits of numbers, escapes, the order of names and
 * repeated names. A value that is stored again gets them back wherever it has not changed.
 */

/** A JSON value as it was written. */
export interface Spelling {
  /** The token, or the opening bracket. */
  readonly text: string;
  /** The items of an array or the members of an object, in their order and with repetitions. */
  readonly members: readonly Member[];
  /** The last member of each name, which is the one that a program sees. */
  readonly named: ReadonlyMap<string, Spelling>;
}

type Member = readonly [name: string, value: Spelling, writtenName: string];
/** A value to write. */
interface Output {
  text: string;
  readonly members: readonly (readonly [name: string, value: Output, writtenName: string])[];
}

const tokenPattern = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]]|[^\s"{}[\],:]+/g;
const noNames = new Map<string, Spelling>();
/** The spelling of parsed objects and arrays. */
const origins = new WeakMap<object, Spelling>();

/**
 * Returns the spelling of valid JSON. A reviver would see no repeated names, and in older runtimes
 * no digits. Like `JSON.parse`, this takes any depth.
 */
export function spellingOf(json: string): Spelling {
  const root = { text: "[", members: [] as Member[], named: new Map<string, Spelling>() };
  const open = [root];
  let written = "";
  for (const text of json.match(tokenPattern) ?? []) {
    const parent = open.at(-1) ?? root;
    if (text === "]" || text === "}") {
      open.pop();
    } else if (parent.text === "{" && written === "") {
      written = text;
    } else {
      const name = written === "" ? String(parent.members.length) : (JSON.parse(written) as string);
      const each = { text, members: [], named: isContainer({ text }) ? new Map() : noNames };
      parent.members.push([name, each, written]);
      parent.named.set(name, each);
      written = "";
      if (isContainer(each)) {
        open.push(each);
      }
    }
  }
  return root.named.get("0") ?? root;
}

/** Returns whether `JSON.parse` rounds one of the numbers in a text. */
export function hasRounded(json: string): boolean {
  const mayHave = /\d[\d.]{15}|\d[eE][+-]?\d{3}/.test(json);
  return mayHave && (json.match(tokenPattern) ?? []).some(isRounded);
}

/** Notes the spelling of a parsed value if one of its numbers was rounded. */
export function rememberDigits(value: unknown, json: string): void {
  if (!hasRounded(json)) {
    return;
  }
  const parts: [unknown, Spelling][] = [[value, spellingOf(json)]];
  for (const [part, own] of parts) {
    if (typeof part === "object" && part !== null) {
      origins.set(part, own);
      own.named.forEach((each, name) => parts.push([Reflect.get(part, name), each]));
    }
  }
}

/** Returns whether `rememberDigits` has noted this object. */
export function hasOrigin(value: unknown): boolean {
  return typeof value === "object" && value !== null && origins.has(value);
}

/**
 * Returns `json`, the JSON of `value`, with the earlier spelling of its unchanged parts. `before`
 * is the text that it replaces, if known. Throws a TypeError rather than guess at digits.
 */
export function respell(json: string, value: unknown, before?: string): string {
  const old = before === undefined ? undefined : spellingOf(before);
  const merge = new Merge(old);
  const next = spellingOf(json);
  const output = merge.value(next, value, old, true);
  merge.placeNumbers();
  if (before === undefined || old === undefined) {
    return write(output);
  }
  if (isSame(next, old) && write(output) === write(old)) {
    return before;
  }
  const [, lineEnd = "", indent = ""] = /^\s*[[{](\r?\n)([ \t]*)/.exec(before) ?? [];
  const [head, tail] = [before.length - before.trimStart().length, before.trimEnd().length];
  return before.slice(0, head) + write(output, lineEnd, indent) + before.slice(tail);
}

/** Finds the earlier spelling of each part of a value. */
class Merge {
  /** The documents, or parts of them, that the value comes from. */
  readonly #sources: Spelling[];
  readonly #hasWhole: boolean;
  /** The numbers that have got their earlier spelling. */
  readonly #placed: string[] = [];
  /** The numbers that are new or may have moved, each with the equal one that was in its place. */
  readonly #open: [Output, string | undefined][] = [];

  constructor(whole: Spelling | undefined) {
    this.#hasWhole = whole !== undefined;
    this.#sources = whole === undefined ? [] : [whole];
  }

  /** `there` was in the place of `next`. Without `isSure`, items of an array may have moved. */
  value(next: Spelling, given: unknown, there: Spelling | undefined, isSure: boolean): Output {
    if (!isContainer(next)) {
      const kept = there !== undefined && isSame(there, next) ? there.text : undefined;
      const output = { text: kept ?? next.text, members: [] };
      // A program can give digits of its own with `JSON.rawJSON`.
      if (typeof given === "object" && isNumber(next.text)) {
        output.text = next.text;
      } else if (isNumber(next.text) && isSure && kept !== undefined) {
        this.#placed.push(kept);
      } else if (isNumber(next.text)) {
        this.#open.push([output, kept]);
      }
      return output;
    }
    const origin = origins.get(given as object);
    if (origin !== undefined && there === undefined && !this.#hasWhole) {
      this.#sources.push(origin);
    }
    const old = [origin, there].find((each) => each?.text === next.text);
    const isInPlace =
      (isSure || origin !== undefined) &&
      (next.text === "{" ||
        (old?.members ?? []).every(([at, each]) => isSame(each, next.named.get(at))));
    const members = membersOf(old, next).flatMap((member): Output["members"] => {
      const [name, each, written] = member;
      const [last, now] = [old?.named.get(name), next.named.get(name)];
      if (now !== undefined && each === (last ?? now)) {
        return [
          [name, this.value(now, Reflect.get(Object(given), name), last, isInPlace), written],
        ];
      }
      // The repetitions of a name stay until the program changes its value.
      return last !== undefined && isSame(last, now) ? [member] : [];
    });
    return { text: next.text, members };
  }

  /** Gives a rounded number that has moved its digits back, if only one number can be meant. */
  placeNumbers(): void {
    const counts = new Map<number, Map<string, number>>();
    const count = (text: string, step: number): void => {
      const texts = counts.get(Number(text)) ?? new Map<string, number>();
      counts.set(Number(text), texts.set(text, (texts.get(text) ?? 0) + step));
    };
    const parts = [...this.#sources];
    for (const { text, named } of parts) {
      named.forEach((each) => parts.push(each));
      if (isNumber(text)) {
        count(text, 1);
      }
    }
    this.#placed.forEach((text) => count(text, -1));
    for (const [output, kept] of this.#open) {
      const number = Number(output.text);
      const all = [...(counts.get(number) ?? [])];
      const left = all.filter(([, times]) => times > 0);
      // A short number that a program adds is its own. A long one is a copy.
      const isLong = !Number.isFinite(number) || digitsOf(String(number)).length >= 15;
      const texts = (left.length === 0 && isLong ? all : left).map(([text]) => text);
      if (texts.some(isRounded)) {
        if (new Set(texts.map(digitsOf)).size > 1 && !texts.every(isFloat)) {
          const both = texts.slice(0, 2).join(" and ");
          throw new TypeError(
            `the value cannot be stored: JavaScript cannot tell ${both} apart, and one of them has moved; change the objects in place, or change the text with update`,
          );
        }
        output.text = texts.find((text) => text === kept) ?? texts[0] ?? output.text;
      } else if (!Number.isFinite(number)) {
        throw new TypeError(`${number} cannot be stored as JSON: convert it first`);
      }
    }
  }
}

/**
 * Returns the old members of the names in `next`, and the new ones. They keep their order unless
 * the program has chosen another, which it cannot do for names that are numbers.
 */
function membersOf(old: Spelling | undefined, next: Spelling): readonly Member[] {
  const members = [
    ...(old?.members ?? []).filter(([name]) => next.named.has(name)),
    ...next.members.filter(([name]) => !old?.named.has(name)),
  ];
  const places = new Map([...next.named.keys()].map((name, at) => [name, at]));
  return Object.keys(Object.fromEntries(members)).every((name, at) => places.get(name) === at)
    ? members
    : members.sort(([a], [b]) => (places.get(a) ?? 0) - (places.get(b) ?? 0));
}

function write({ text, members }: Output, lineEnd = "", indent = ""): string {
  if (!isContainer({ text })) {
    return text;
  }
  const [inner, colon] = [lineEnd + indent, lineEnd === "" ? ":" : ": "];
  const parts = members.map(
    ([, each, name]) => inner + (name && name + colon) + write(each, inner, indent),
  );
  return text + parts.join() + (parts.length > 0 ? lineEnd : "") + (text === "[" ? "]" : "}");
}

/** Returns whether a program sees two values as equal. */
function isSame(a: Spelling, b: Spelling | undefined): boolean {
  if (b === undefined || isContainer(a) || isContainer(b)) {
    const hasSameSize = a.text === b?.text && a.named.size === b.named.size;
    return hasSameSize && [...a.named].every(([name, each]) => isSame(each, b.named.get(name)));
  }
  return a.text === b.text || Object.is(JSON.parse(a.text), JSON.parse(b.text));
}

function isContainer({ text }: Pick<Spelling, "text">): boolean {
  return text === "[" || text === "{";
}

/** Returns whether a token is a number. */
export function isNumber(token: string): boolean {
  return /^[-\d]/.test(token);
}

function isRounded(token: string): boolean {
  return isNumber(token) && digitsOf(token) !== digitsOf(String(Number(token)));
}

/** Returns whether a token is a fraction as programs print it: shortest, or with 17 digits. */
function isFloat(token: string): boolean {
  const number = Number(token);
  const forms = [String(number), number.toPrecision(17)].map(digitsOf);
  return !Number.isInteger(number) && forms.includes(digitsOf(token));
}

/** Returns the significant digits of a number. */
function digitsOf(number: string): string {
  return /[1-9](?:\d*[1-9])?/.exec(number.replace(/e.*|\./gi, ""))?.[0] ?? "";
}
