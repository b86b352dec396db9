import { meanings } from "./openapi-meanings.ts";

/** An object of an OpenAPI document. */
export type OpenApiObject = Readonly<Record<string, unknown>>;

/** The only schema of OpenAPI 3.0 that allows nothing but null. */
const nullSchema = { type: "object", nullable: true, enum: [null] };

/**
 * Converts JSON Schemas to the dialect of OpenAPI 3.0, which most generators of clients understand.
 * A schema with a `title` becomes a component with this name. Generated clients use the same name.
 */
export class OpenApiSchemas {
  readonly components: Record<string, unknown> = {};

  convert(schema: object): OpenApiObject {
    const source: Readonly<Record<string, unknown>> = { ...schema };
    const { title, ...rest } = source;
    if (typeof title !== "string") {
      return this.#convertInline(source);
    }
    if (!(title in this.components)) {
      this.components[title] = this.#convertInline(rest);
    }
    return { $ref: `#/components/schemas/${title}` };
  }

  #convertInline(schema: Readonly<Record<string, unknown>>): OpenApiObject {
    const converted: Record<string, unknown> = {};
    for (const [keyword, value] of Object.entries(schema)) {
      switch (keyword) {
        case "const":
          converted["enum"] = [value];
          break;
        case "examples":
          [converted["example"]] = listOf(value);
          break;
        case "patternProperties":
          converted["additionalProperties"] = this.#convertAny(Object.values(value ?? {})[0]);
          break;
        case "properties":
          converted[keyword] = Object.fromEntries(
            Object.entries(value ?? {}).map(([name, each]) => [
              name,
              this.#convertMember(name, each),
            ]),
          );
          break;
        case "items":
          converted[keyword] = this.#convertAny(value);
          break;
        case "anyOf":
        case "oneOf":
          Object.assign(converted, this.#convertChoice(keyword, listOf(value)));
          break;
        case "discriminator":
          // Leave out `discriminator`, which OpenAPI allows only for components. The constants in
          // the alternatives contain the same information.
          break;
        default:
          converted[keyword] = value;
      }
    }
    return converted;
  }

  /** OpenAPI 3.0 ignores a description beside a reference, so that one gets none. */
  #convertMember(name: string, schema: unknown): OpenApiObject {
    const member = this.#convertAny(schema);
    const description = meanings[name];
    return description === undefined || "$ref" in member ? member : { description, ...member };
  }

  /** OpenAPI 3.0 has no type `null`. A type that allows null is marked as `nullable`. */
  #convertChoice(keyword: "anyOf" | "oneOf", choices: readonly unknown[]): OpenApiObject {
    const others = choices.filter((each) => !isNull(each)).map((each) => this.#convertAny(each));
    const [only] = others;
    if (others.length === choices.length) {
      return { [keyword]: others };
    }
    return others.length === 1 && only !== undefined && "type" in only && !("enum" in only)
      ? { ...only, nullable: true }
      : { [keyword]: [...others, nullSchema] };
  }

  #convertAny(schema: unknown): OpenApiObject {
    return typeof schema === "object" && schema !== null ? this.convert(schema) : {};
  }
}

function isNull(schema: unknown): boolean {
  return (
    typeof schema === "object" && schema !== null && "type" in schema && schema.type === "null"
  );
}

function listOf(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : [];
}
