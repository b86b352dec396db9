/**
 * The command `txn`. It reads a transaction in the form of the HTTP API, or in the shorter form of
 * the client, and refuses every member that neither form has.
 */
import { Entry } from "../../base/values.ts";
import { runTransaction } from "../../calls/keys/txn.ts";
import type { Document, TransactionJson } from "../../connection/http/wire.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { inputName, readAll, type Input } from "../base/input.ts";
import { jsonText, parseJson, type JsonNode } from "../base/json-file.ts";
import { entryJson, printJson } from "../base/output.ts";
import { decodeText, FileError } from "../base/text-file.ts";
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

function resultJson(result: object | bigint | null): object | null {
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

/** Converts the text of a file to the form of the HTTP API. Throws a `FileError` for a mistake. */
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
  const ttl = object.node("ttl");
  const isText = object.node("value")?.type === "text";
  const defaultType = op === "put" && !isText ? "application/json" : undefined;
  return {
    op,
    ...keyOf(object),
    ...(names.includes("value") ? valueOf(object) : {}),
    ...conditionOf(object),
    content_type: object.text(object.oneOf(["content_type", "contentType"])) ?? defaultType,
    ttl: ttl?.type === "number" ? `${Math.ceil(Number(ttl.value))}ms` : object.text("ttl"),
    by: object.integer("by"),
    previous: object.flag("previous"),
  };
}

function conditionOf(object: ObjectReader): Document {
  const name = object.oneOf(conditionNames);
  const node = object.node(name);
  if (node === undefined) {
    return {};
  }
  if (name === "ifRevision" && node.value === null) {
    return { if_none_match: "*" };
  }
  const revision = node.type === "number" ? node.value : object.text(name);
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
    object.fail(`"encoding" is for values, not for ${target}`, "encoding");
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
    object.fail('"key64" is not base64url', name);
  }
  return { [name]: key };
}

/** A value that is not text is stored as JSON. */
function valueOf(object: ObjectReader): Document {
  const node = object.node("value") ?? object.fail('"value" is missing');
  const value = node.type === "text" ? (object.text("value") ?? "") : jsonText(node);
  const encoding = object.choice("encoding", ["utf8", "base64"]);
  if (encoding === "base64" && !(node.type === "text" && isEncoded(value, encoding))) {
    object.fail('"value" is not base64', "value");
  }
  return { value, encoding };
}

function isEncoded(text: string, encoding: "base64" | "base64url"): boolean {
  const bare = (each: string): string => each.replace(/={1,2}$/, "");
  return bare(Buffer.from(text, encoding).toString(encoding)) === bare(text);
}

/** An object in the file. Its readers return undefined for a missing member. */
class ObjectReader {
  readonly #line: number;
  readonly #members: ReadonlyMap<string, JsonNode>;
  readonly #where: string;
  readonly #file: string;

  constructor(node: JsonNode, where: string, file: string) {
    if (node.type !== "object") {
      throw new FileError(file, node.line, `${where} must be a JSON object`);
    }
    this.#line = node.line;
    this.#members = node.value;
    this.#where = where;
    this.#file = file;
  }

  /** Throws an error with the line of the member `name`, or else of this object. */
  fail(cause: string, name = ""): never {
    const line = this.node(name)?.line ?? this.#line;
    throw new FileError(this.#file, line, `${this.#where}: ${cause}`);
  }

  allow(names: readonly string[]): void {
    const unknown = [...this.#members.keys()].find((name) => !names.includes(name));
    if (unknown !== undefined) {
      this.fail(`unknown member "${unknown}"; use ${names.join(", ")}`, unknown);
    }
  }

  /** Returns the name that this object uses, or else the first of `names`. */
  oneOf(names: readonly string[]): string {
    const [first = names[0] ?? "", second] = names.filter((name) => this.#members.has(name));
    return second === undefined ? first : this.fail(`give "${first}" or "${second}", not both`);
  }

  node(name: string): JsonNode | undefined {
    return this.#members.get(name);
  }

  objects(name: string): readonly ObjectReader[] {
    const node = this.node(name);
    if (node === undefined || node.value === null) {
      return [];
    }
    if (node.type !== "list") {
      this.fail(`"${name}" must be a list`, name);
    }
    return node.value.map((each, at) => new ObjectReader(each, `${name}[${at}]`, this.#file));
  }

  text(name: string): string | undefined {
    const node = this.node(name);
    if (node !== undefined && node.type !== "text") {
      this.fail(`"${name}" must be text`, name);
    }
    return /\p{Surrogate}/u.test(node?.value ?? "")
      ? this.fail(`"${name}" has a lone surrogate, which UTF-8 cannot represent`, name)
      : node?.value;
  }

  choice(name: string, choices: readonly string[]): string | undefined {
    const text = this.text(name);
    return text === undefined || choices.includes(text)
      ? text
      : this.fail(`unknown ${name} "${text}"; use ${choices.join(", ")}`, name);
  }

  flag(name: string): boolean | undefined {
    const value = this.node(name)?.value;
    return value === undefined || typeof value === "boolean"
      ? value
      : this.fail(`"${name}" must be true or false`, name);
  }

  integer(name: string): string | undefined {
    const value = this.node(name)?.value;
    return value === undefined || (typeof value === "string" && /^-?\d+$/.test(value))
      ? value
      : this.fail(`"${name}" must be a whole number`, name);
  }
}
