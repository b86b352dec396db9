/** A JSON Schema. Only the compiler has the member `~json`, the type of the values that fit. */
export interface Schema<Json = unknown> {
  readonly "~json": Json;
}

/** The type of the values that fit a schema. */
export type Static<Of extends Schema> = Of["~json"];

/** The schema of a member that an object may lack. */
export interface OptionalSchema<Json> extends Schema<Json> {
  readonly "~optional": true;
}

/** The schema of an object. */
export interface ObjectSchema<Of extends Properties> extends Schema<Flat<ObjectOf<Of>>> {
  readonly properties: Of;
}

type Properties = Readonly<Record<string, Schema>>;
type Flat<Parts> = { readonly [Name in keyof Parts]: Parts[Name] };
type OptionalNames<Of> = {
  [Name in keyof Of]: Of[Name] extends OptionalSchema<unknown> ? Name : never;
}[keyof Of];
type ObjectOf<Of extends Properties> = {
  [Name in Exclude<keyof Of, OptionalNames<Of>>]: Static<Of[Name]>;
} & { [Name in OptionalNames<Of>]?: Static<Of[Name]> };

/** A moment as text, in ISO 8601. */
export type TimeText = string & { readonly "~time"?: true };

/** A counter as decimal text. */
export type CounterText = string & { readonly "~counter"?: true };

/** Further keywords of a schema. A text is its description. */
type Options = string | Readonly<Record<string, unknown>>;

/** Marks of a schema. As symbols, they do not appear in its JSON. */
const marks = { optional: Symbol(), time: Symbol() } as const;

/** Builds JSON Schemas. */
export const Type = {
  Boolean: (options?: Options): Schema<boolean> => typed({ type: "boolean" }, options),
  Integer: (options?: Options): Schema<number> => typed({ type: "integer" }, options),
  Number: (options?: Options): Schema<number> => typed({ type: "number" }, options),
  String: (options?: Options): Schema<string> => typed({ type: "string" }, options),

  Time: (options?: Options): Schema<TimeText> =>
    typed({ type: "string", [marks.time]: true }, options),

  /** A counter that only grows. It has 64 bits, more than a JSON number keeps in many languages. */
  Counter: (description: string, example = "42"): Schema<CounterText> =>
    typed({ type: "string", pattern: "^[0-9]+$", description, examples: [example] }),

  Literal: <Value extends string | number | boolean>(
    value: Value,
    options?: Options,
  ): Schema<Value> => typed({ type: typeof value, const: value }, options),

  Array: <Item>(items: Schema<Item>, options?: Options): Schema<readonly Item[]> =>
    typed({ type: "array", items }, options),

  Union: <Choices extends readonly Schema[]>(
    anyOf: Choices,
    options?: Options,
  ): Schema<Static<Choices[number]>> => typed({ anyOf }, options),

  Nullable: <Json>(schema: Schema<Json>, options?: Options): Schema<Json | null> =>
    typed({ anyOf: [schema, { type: "null" }] }, options),

  /** An object that must have all these members, except those that are `Optional`. */
  Object: <Of extends Properties>(properties: Of, options?: Options): ObjectSchema<Of> => {
    const required = Object.entries(properties)
      .filter(([, member]) => !(marks.optional in member))
      .map(([name]) => name);
    return typed({ type: "object", ...(required.length > 0 && { required }), properties }, options);
  },

  /** Marks a member of an `Object`. */
  Optional: <Json>(member: Schema<Json>): OptionalSchema<Json> =>
    typed({ ...member, [marks.optional]: true }),

  /** An object with the members of another one, which are all optional. */
  Partial: <Of extends Properties>(
    object: ObjectSchema<Of>,
  ): ObjectSchema<{ [Name in keyof Of]: OptionalSchema<Static<Of[Name]>> }> => {
    const members = Object.entries(object.properties);
    const properties = Object.fromEntries(members.map(([name, it]) => [name, Type.Optional(it)]));
    return typed({ type: "object", properties });
  },

  /** An object whose members may have any name. */
  Record: <Json>(value: Schema<Json>): Schema<Readonly<Record<string, Json>>> =>
    typed({ type: "object", patternProperties: { "^[\\s\\S]*$": value } }),

  /** Any schema. The caller promises that its values have this type. */
  Unsafe: <Json>(schema: object): Schema<Json> => typed(schema),
};

function typed(schema: object, options?: Options): never {
  return {
    ...schema,
    ...(typeof options === "string" ? { description: options } : options),
  } as never;
}

/** Schema of a revision in an answer. */
export const revisionSchema = Type.Counter("Number of the change. Grows with every change.");

/** A document as programs see it: its names are in camel case, and its times are dates. */
export type CamelCased<Of extends Schema> = Converted<Static<Of>, string, never>;

/** `Counter` is the type of counters, and `Absent` a further one for optional members. */
type Converted<Json, Counter, Absent> = Json extends string
  ? "~time" extends keyof Json
    ? Date
    : "~counter" extends keyof Json
      ? Counter
      : Json
  : Json extends readonly (infer Item)[]
    ? readonly Converted<Item, Counter, Absent>[]
    : {
        readonly [Name in keyof Json as Camel<Name>]:
          | Converted<Required<Json>[Name], Counter, Absent>
          | (undefined extends Json[Name] ? Absent : never);
      };

type Camel<Name> = Name extends `${infer First}_${infer Rest}`
  ? `${First}${Capitalize<Camel<Rest>>}`
  : Name;

/**
 * Reads the answer of a node. Unknown members are left out. A required member that
 * is missing becomes null if it may be, and otherwise empty, 0 or false.
 */
export function resultOf<Of extends Schema>(schema: Of, json: unknown): CamelCased<Of> {
  return convert(schema as Shape, json, true) as CamelCased<Of>;
}

/**
 * The reverse of `resultOf`. Takes only the schema's members, and counters also as numbers. Name
 * each optional member in the call: the compiler does not miss one that a spread object lacks.
 */
export function jsonOf<Of extends Schema>(
  schema: Of,
  value: Converted<Static<Of>, string | number, undefined>,
): Static<Of> {
  return convert(schema as Shape, value, false);
}

/** The keywords that `convert` follows. */
interface Shape extends Partial<Schema> {
  readonly type?: string;
  readonly anyOf?: readonly Shape[];
  readonly items?: Shape;
  readonly properties?: Readonly<Record<string, Shape>>;
}

function convert(shape: Shape, value: unknown, isReading: boolean): unknown {
  const { type, anyOf, items, properties } = shape;
  if (anyOf?.[0] !== undefined && anyOf[1]?.type === "null") {
    return value === undefined || value === null ? null : convert(anyOf[0], value, isReading);
  }
  if (items !== undefined) {
    return Array.isArray(value) ? value.map((each) => convert(items, each, isReading)) : [];
  }
  if (properties !== undefined) {
    const given = (value ?? {}) as Readonly<Record<string, unknown>>;
    const converted: Record<string, unknown> = {};
    for (const [name, member] of Object.entries(properties)) {
      const [from, to] = isReading ? [name, camelOf(name)] : [camelOf(name), name];
      if (given[from] !== undefined || !(marks.optional in member)) {
        converted[to] = convert(member, given[from], isReading);
      }
    }
    return converted;
  }
  if (marks.time in shape) {
    return isReading ? new Date(String(value)) : (value as Date).toISOString();
  }
  switch (type) {
    case "string":
      return String(value ?? "");
    case "integer":
    case "number":
      return Number(value ?? 0);
    case "boolean":
      return value === true;
    default:
      return value;
  }
}

/** The names in the schemas, in camel case. */
const camelNames = new Map<string, string>();

function camelOf(name: string): string {
  let camel = camelNames.get(name);
  if (camel === undefined) {
    camel = name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
    camelNames.set(name, camel);
  }
  return camel;
}
