/**
 * The command `txn`. It reads a transaction in the form of the HTTP API, or in the shorter form of
 * the client, and refuses every member that neither form has.
 */
import { decodeText } from "../../../cluster/text-file.ts";
import { hasRounded, isNumber, type Spelling } from "../../base/json-spelling.ts";
import { Entry } from "../../base/values.ts";
import { runTransaction } from "../../calls/keys/txn.ts";
import type { Document, TransactionJson } from "../../connection/http/wire.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { inputName, readAll, UsageError, type Input } from "../base/input.ts";
import { parseJson } from "../base/json-file.ts";
import { entryJson, printJson } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";

/** The result shows only size and digest of large values beyond this total. */
const largeBytesMax = 64 * 1024 * 1024;
const conditionNames = ["if_match", "if_none_match", "ifRevision"];
const valueNames = ["value", "encoding", "content_type", "contentType"];
const namesByOperation: Readonly<Record<string, readonly string[]>> = {
  get: [],
  put: [...valueNames, "ttl", ...conditionNames, "previous"],
  delete: [...conditionNames, "previous"],
  increment: ["by", "ttl", ...conditionNames],
  append: [...valueNames, "ttl", ...conditionNames],
  touch: ["ttl", ...conditionNames, "record"],
};
/** Members that name the target of a comparison in the client's form. */
const shortTargets = ["value", "number", "revision", "createRevision", "version", "exists"];
const targets = shortTargets.map(targetOf);

/** Runs a transaction that is written in JSON. */
export async function txn(input: Input, { caller }: Connection): Promise<void> {
  const [file] = input.args;
  const name = inputName(file);
  const json = parseTransaction(decodeText(await readAll(file), name), name);
  const { succeeded, revision, transactionId, results } = await runTransaction(caller, json, {
    largeBytesMax,
  });
  printJson({
    succeeded,
    revision,
    transaction_id: transactionId,
    results: results.map(resultJson),
  });
  if (!succeeded) {
    throw new Exit(exitCodes.preconditionFailed);
  }
}

function resultJson(result: object | bigint | boolean | null): object | null {
  if (typeof result === "boolean") {
    return { touched: result };
  }
  if (typeof result === "bigint") {
    return { value: String(result) };
  }
  if (result instanceof Entry) {
    return entryJson(result);
  }
  return result !== null && "previous" in result && result.previous instanceof Entry
    ? { ...result, previous: entryJson(result.previous) }
    : result;
}

/** Converts the text of a file to the form of the HTTP API. Throws a `UsageError` for a mistake. */
export function parseTransaction(text: string, file: string): TransactionJson {
  const whole = new ObjectReader(parseJson(text, file), "the transaction", file);
  whole.allow(["compare", "success", "failure"]);
  const json = {
    compare: whole.objects("compare").map(comparisonOf),
    success: whole.objects("success").map(operationOf),
    failure: whole.objects("failure").map(operationOf),
  };
  if (Object.values(json).every((list) => list.length === 0)) {
    whole.fail("`success` is missing or empty; it lists the operations to run");
  }
  return json;
}

function operationOf(object: ObjectReader): Document {
  const op = object.choice("op", Object.keys(namesByOperation)) ?? object.fail('"op" is missing');
  const names = namesByOperation[op] ?? [];
  object.allow(["op", "key", "key64", ...names]);
  const ttl = object.node("ttl")?.text ?? "";
  const defaultType =
    op === "put" && !isText(object.node("value")) ? "application/json" : undefined;
  return {
    op,
    ...keyOf(object),
    ...(names.includes("value") ? valueOf(object) : {}),
    ...conditionOf(object),
    content_type: object.text(object.oneOf(["content_type", "contentType"])) ?? defaultType,
    ttl: isNumber(ttl) ? `${Math.ceil(Number(ttl))}ms` : object.text("ttl"),
    by: object.integer("by"),
    previous: object.flag("previous"),
    record: object.flag("record"),
  };
}

function conditionOf(object: ObjectReader): Document {
  const name = object.oneOf(conditionNames);
  const node = object.node(name);
  if (node === undefined) {
    return {};
  }
  if (name === "ifRevision" && node.text === "null") {
    return { if_none_match: "*" };
  }
  const revision = isNumber(node.text) ? jsonText(node) : object.text(name);
  return name === "if_none_match" ? { if_none_match: revision } : { if_match: revision };
}

function comparisonOf(object: ObjectReader): Document {
  const named = object.choice("target", targets);
  const operands = named === undefined ? shortTargets : ["value"];
  object.allow(["key", "key64", "target", "op", "is", "encoding", ...operands]);
  const operand = object.oneOf(operands);
  if (object.node(operand) === undefined && named !== "exists") {
    object.fail(`there is nothing to compare with; give ${operands.join(" or ")}`);
  }
  const target = named ?? targetOf(operand);
  const op = object.choice(object.oneOf(["op", "is"]), ["=", "!=", "<", ">", "<=", ">="]) ?? "=";
  const shared = { ...keyOf(object), target, op };
  if (target === "value") {
    return { ...shared, ...valueOf(object) };
  }
  if (object.choice("encoding", ["utf8", "base64"]) === "base64") {
    object.fail(`"encoding" is for values, not for ${target}`);
  }
  return { ...shared, value: target === "exists" ? object.flag(operand) : object.integer(operand) };
}

function targetOf(member: string): string {
  return member === "createRevision" ? "create_revision" : member;
}

function keyOf(object: ObjectReader): Document {
  const name = object.oneOf(["key", "key64"]);
  const key = object.text(name) ?? object.fail('"key" is missing');
  if (name === "key64" && !isEncoded(key, "base64url")) {
    object.fail('"key64" is not base64url');
  }
  return { [name]: key };
}

/** A value that is not text is stored as JSON. */
function valueOf(object: ObjectReader): Document {
  const node = object.node("value") ?? object.fail('"value" is missing');
  const value = isText(node) ? (object.text("value") ?? "") : jsonText(node);
  const encoding = object.choice("encoding", ["utf8", "base64"]);
  if (encoding === "base64" && !(isText(node) && isEncoded(value, encoding))) {
    object.fail('"value" is not base64');
  }
  return { value, encoding };
}

function isText(node: Spelling | undefined): boolean {
  return node?.text.startsWith('"') === true;
}

/** Returns a value as the client's `JSON.stringify` writes it, but with all digits of numbers. */
function jsonText({ text, named }: Spelling): string {
  // An object puts names that are numbers first.
  const members = Object.entries(Object.fromEntries(named));
  if (text === "{") {
    return `{${members.map(([name, each]) => `${JSON.stringify(name)}:${jsonText(each)}`).join()}}`;
  }
  if (text === "[") {
    return `[${members.map(([, each]) => jsonText(each)).join()}]`;
  }
  const isKept = /^-?\d+$/.test(text) || hasRounded(text) || Object.is(Number(text), -0);
  return isKept ? text : JSON.stringify(JSON.parse(text));
}

function isEncoded(text: string, encoding: "base64" | "base64url"): boolean {
  const bare = (each: string): string => each.replace(/={1,2}$/, "");
  return bare(Buffer.from(text, encoding).toString(encoding)) === bare(text);
}

/** An object in the file. Its readers return undefined for a missing member. */
class ObjectReader {
  readonly #members: Spelling["named"];
  readonly #where: string;
  readonly #file: string;

  constructor(node: Spelling, where: string, file: string) {
    if (node.text !== "{") {
      throw new UsageError(`${file}: ${where} must be a JSON object`);
    }
    this.#members = node.named;
    this.#where = where;
    this.#file = file;
  }

  fail(cause: string): never {
    throw new UsageError(`${this.#file}: ${this.#where}: ${cause}`);
  }

  allow(names: readonly string[]): void {
    const unknown = [...this.#members.keys()].find((name) => !names.includes(name));
    if (unknown !== undefined) {
      this.fail(`unknown member "${unknown}"; use ${names.join(", ")}`);
    }
  }

  /** Returns the name that this object uses, or else the first of `names`. */
  oneOf(names: readonly string[]): string {
    const [first = names[0] ?? "", second] = names.filter((name) => this.#members.has(name));
    return second === undefined ? first : this.fail(`give "${first}" or "${second}", not both`);
  }

  node(name: string): Spelling | undefined {
    return this.#members.get(name);
  }

  objects(name: string): readonly ObjectReader[] {
    const node = this.node(name);
    if (node === undefined || node.text === "null") {
      return [];
    }
    if (node.text !== "[") {
      this.fail(`"${name}" must be a list`);
    }
    return node.members.map(([at, each]) => new ObjectReader(each, `${name}[${at}]`, this.#file));
  }

  text(name: string): string | undefined {
    const node = this.node(name);
    if (node !== undefined && !isText(node)) {
      this.fail(`"${name}" must be text`);
    }
    const text: string | undefined = node && JSON.parse(node.text);
    return /\p{Surrogate}/u.test(text ?? "")
      ? this.fail(`"${name}" has a lone surrogate, which UTF-8 cannot represent`)
      : text;
  }

  choice(name: string, choices: readonly string[]): string | undefined {
    const text = this.text(name);
    return text === undefined || choices.includes(text)
      ? text
      : this.fail(`unknown ${name} "${text}"; use ${choices.join(", ")}`);
  }

  flag(name: string): boolean | undefined {
    const text = this.node(name)?.text;
    if (text !== undefined && text !== "true" && text !== "false") {
      this.fail(`"${name}" must be true or false`);
    }
    return text === undefined ? undefined : text === "true";
  }

  integer(name: string): string | undefined {
    const node = this.node(name);
    const digits = isText(node) ? this.text(name) : node && jsonText(node);
    return digits === undefined || /^-?\d+$/.test(digits)
      ? digits
      : this.fail(`"${name}" must be a whole number`);
  }
}
