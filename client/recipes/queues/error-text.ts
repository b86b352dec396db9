/** Turns whatever a job has thrown into the text that is stored with the job. */
import { isError } from "../../../cluster/diagnosis/connection.ts";
import { decodeUtf8 } from "../../base/values.ts";

/** A node keeps this much of an error. */
const bytesMax = 1000;
/** Most errors in one text. Causes can form a circle. */
const errorsMax = 8;
const framesMax = 5;
/** A line of a stack, as V8 or as other engines write it. */
const framePattern = /^\s+at |@.*:\d+:\d+$/;

/** Returns the error, its causes and the top of its stack. Long parts are cut to leave room. */
export function errorText(thrown: unknown): string {
  const errors = withCauses(thrown);
  const frames = errors.map(framesOf).find(({ length }) => length > 0) ?? [];
  const lines = fitted([...linesOf(errors), ...frames.slice(0, 1)]);
  for (const frame of frames.slice(1)) {
    if (bytesOf([...lines, frame].join("\n")).length > bytesMax) {
      break;
    }
    lines.push(frame);
  }
  return lines.join("\n");
}

/** Returns the error and its causes, without a stack. */
export function errorSummary(thrown: unknown): string {
  return fitted(linesOf(withCauses(thrown))).join("; ");
}

/** Returns an error and the errors within it, the nearest first. */
function withCauses(thrown: unknown): readonly unknown[] {
  const errors = [thrown];
  for (const error of errors) {
    const inner = orElse([], () => (isError(error) ? innerOf(error) : []));
    const unseen = inner.filter((each) => each !== undefined && !errors.includes(each));
    errors.push(...unseen.slice(0, errorsMax - errors.length));
  }
  return errors;
}

/** The members are those of Error, AggregateError and SuppressedError. */
function innerOf(error: Error): readonly unknown[] {
  return ["cause", "errors", "error", "suppressed"].flatMap((name) => Reflect.get(error, name));
}

function linesOf(errors: readonly unknown[]): readonly string[] {
  return errors.map((error, at) => `${at === 0 ? "" : "caused by: "}${lineOf(error)}`);
}

function lineOf(error: unknown): string {
  const plain = "[object Object]";
  const text = orElse(plain, () => String(error));
  return text === plain ? orElse("an error without text", () => JSON.stringify(error)) : text;
}

function framesOf(error: unknown): readonly string[] {
  return orElse("", () => (isError(error) ? String(error.stack).replace(error.message, "") : ""))
    .split("\n")
    .filter((line) => framePattern.test(line) && !/[( ]node:/.test(line))
    .slice(0, framesMax)
    .map((line) => line.trim());
}

/** Cuts the longest lines until all fit together. */
function fitted(lines: readonly string[]): string[] {
  const encoded = lines.map((line) => bytesOf(line.slice(0, bytesMax)));
  const sizes = encoded.map(({ length }) => length).sort((a, b) => a - b);
  let room = bytesMax - (lines.length - 1);
  let share = room;
  for (const [at, size] of sizes.entries()) {
    share = Math.floor(room / (sizes.length - at));
    if (size > share) {
      break;
    }
    room -= size;
  }
  return encoded.map((bytes) => {
    let end = share;
    // Do not cut within a character.
    while (((bytes[end] ?? 0) & 0xc0) === 0x80) {
      end -= 1;
    }
    return decodeUtf8(bytes.subarray(0, end));
  });
}

function bytesOf(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

/** A program can throw anything, also an object that throws when it is read. */
function orElse<Result>(fallback: Result, read: () => Result): Result {
  try {
    return read() ?? fallback;
  } catch {
    return fallback;
  }
}
