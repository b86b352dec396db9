/** Checks the shape of parsed JSON from another node. */
export type ShapeCheck = (value: unknown) => boolean;

/** Builds checks. Objects may have further members, so that later releases can add some. */
export const shape = {
  number: (value: unknown): boolean => Number.isFinite(value),
  string: (value: unknown): boolean => typeof value === "string",
  optional: (check: ShapeCheck) => (value: unknown) => value === undefined || check(value),
  nullable: (check: ShapeCheck) => (value: unknown) => value === null || check(value),
  nullish: (check: ShapeCheck): ShapeCheck => shape.optional(shape.nullable(check)),
  list: (check: ShapeCheck) => (value: unknown) => Array.isArray(value) && value.every(check),
  /** An object whose members may have any name. */
  record: (check: ShapeCheck) => (value: unknown) =>
    isObject(value) && Object.values(value).every(check),
  object: (members: Readonly<Record<string, ShapeCheck>>) => (value: unknown) =>
    isObject(value) && Object.entries(members).every(([name, check]) => check(value[name])),
};

/** Returns the value of JSON from another node, or undefined if the bytes are malformed. */
export function decodeJson(bytes: Uint8Array): unknown {
  try {
    return JSON.parse(Buffer.from(bytes).toString());
  } catch {
    return undefined;
  }
}

/** Returns whether parsed JSON is an object, and not a list. */
export function isJsonObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return isObject(value) && !Array.isArray(value);
}

function isObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === "object" && value !== null;
}
