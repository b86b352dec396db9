import { isJsonObject } from "../../../base/api/json-shape.ts";

type JsonObject = Readonly<Record<string, unknown>>;

/** Returns the current name of a query parameter, if the route has a parameter with that name. */
export function currentParameter(name: string, known: ReadonlyMap<string, unknown>): string {
  return name === "prev" && known.has("previous") ? "previous" : name;
}

/** The lists in the bodies of batches and transactions, with the translation of their entries. */
const lists = {
  operations: currentOperation,
  success: currentOperation,
  failure: currentOperation,
  compare: currentComparison,
};

/**
 * Returns the body of a batch or transaction with the current names. The body may be any JSON, and
 * the caller must validate the result.
 */
export function currentBody(body: unknown): unknown {
  if (!isJsonObject(body)) {
    return body;
  }
  const current = { ...body };
  for (const [name, translate] of Object.entries(lists)) {
    const list = body[name];
    if (Array.isArray(list)) {
      current[name] = list.map((each: unknown) => (isJsonObject(each) ? translate(each) : each));
    }
  }
  return current;
}

/**
 * Makes the JSON of a validated translation that of the body which the client sent. The fingerprint
 * of an `Idempotency-Key` then also matches an answer that the old release has kept.
 */
export function keepFingerprint(current: unknown, sent: unknown): unknown {
  return Object.defineProperty(current, "toJSON", { value: () => sent });
}

function currentOperation(operation: JsonObject): JsonObject {
  const { prev, ...others } = operation;
  const takesIt = operation["op"] === "put" || operation["op"] === "delete";
  return takesIt && typeof prev === "boolean" && !("previous" in others)
    ? { ...others, previous: prev }
    : operation;
}

function currentComparison(comparison: JsonObject): JsonObject {
  const { target, value } = comparison;
  // A larger number may have been rounded. A stored value was never compared with a number.
  const isNumber = Number.isSafeInteger(value) && target !== "value";
  return {
    ...comparison,
    ...(target === "mod_revision" ? { target: "revision" } : {}),
    ...(isNumber ? { value: String(value) } : {}),
  };
}
