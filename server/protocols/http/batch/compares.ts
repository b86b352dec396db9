import { type Static, Type } from "../../../../cluster/documents/schema.ts";
import type { Compare, CompareTarget } from "../../../../storage/commands/commands.ts";
import { numberDigitsMax } from "../../../../storage/commands/commands.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { jsonKeyOf, jsonValueOf, revisionOf, valueMembers } from "../forms/json-input.ts";
import { integerOf } from "./operations.ts";

/** Names of the comparison operators by their symbols. */
const operators = {
  "=": "equal",
  "!=": "not_equal",
  "<": "less",
  ">": "greater",
  "<=": "at_most",
  ">=": "at_least",
} as const;

/** The properties of a key that a comparison can test, by their names in answers. */
const targets = {
  value: "value",
  number: "number",
  version: "version",
  revision: "mod_revision",
  create_revision: "create_revision",
  exists: "exists",
} as const satisfies Record<string, CompareTarget>;

/** Schema of one comparison of a transaction. */
export const compareSchema = Type.Object(
  {
    key: Type.Optional(Type.String()),
    key64: Type.Optional(Type.String()),
    target: Type.Unsafe<keyof typeof targets>({ type: "string", enum: Object.keys(targets) }),
    op: Type.Optional(
      Type.Unsafe<keyof typeof operators>({ type: "string", enum: Object.keys(operators) }),
    ),
    value: Type.Optional(Type.Union([Type.String(), Type.Boolean()])),
    encoding: valueMembers.encoding,
  },
  { additionalProperties: false },
);

/** Converts one comparison from JSON. `where` is its name in error messages. */
export function compareOf(json: Static<typeof compareSchema>, where: string): Compare {
  const { value } = json;
  const target = targets[json.target];
  const key = jsonKeyOf(json, where);
  const operator = operators[json.op ?? "="];
  switch (target) {
    case "value": {
      if (typeof value !== "string") {
        throw new ServiceError("bad_request", `the value of ${where} must be a string`);
      }
      const encoding = json.encoding ?? "utf8";
      return { key, target, operator, operand: jsonValueOf({ value, encoding }, where) };
    }
    case "number": {
      const operand = integerOf(String(value));
      if (operand === null) {
        throw new ServiceError(
          "bad_request",
          `the value of ${where} must be a decimal integer of up to ${numberDigitsMax} digits`,
        );
      }
      return { key, target, operator, operand };
    }
    case "exists": {
      const exists = value ?? true;
      if (typeof exists !== "boolean") {
        throw new ServiceError("bad_request", `the value of ${where} must be true or false`);
      }
      return { key, target, operator, operand: exists ? 1 : 0 };
    }
    case "version":
    case "create_revision":
    case "mod_revision":
      return { key, target, operator, operand: revisionOf(String(value), where) };
  }
}
