import { add, type Surface } from "./surface.ts";

/** The parts of a JSON schema that say what a value may be. */
export interface Schema {
  $ref?: string;
  type?: string | string[];
  nullable?: boolean;
  const?: unknown;
  enum?: unknown[];
  minimum?: number;
  maximum?: number;
  anyOf?: Schema[];
  oneOf?: Schema[];
  items?: Schema;
  required?: string[];
  properties?: Record<string, Schema>;
}

type Content = Record<string, { schema?: Schema }>;

interface Operation {
  operationId?: string;
  parameters?: { name: string; in: string; required?: boolean; schema: Schema }[];
  requestBody?: { content: Content };
  responses: Record<string, { headers?: Record<string, unknown>; content?: Content }>;
}

/** An OpenAPI document of version 3.0 or 3.1. */
export interface OpenApi {
  paths: Record<string, Record<string, Operation>>;
  components: { schemas: Record<string, Schema> };
}

/** Adds the routes of an OpenAPI document, with their requests and answers. */
export function addRoutes(surface: Surface, { paths, components }: OpenApi): void {
  for (const [path, methods] of Object.entries(paths)) {
    for (const [method, operation] of Object.entries(methods)) {
      const route = `${method.toUpperCase()} ${path.replace(/\{.*?\}/g, "{}")}`;
      const into = (place: string) => new Walk(surface, `${route} ${place}`, components.schemas);
      const request = into("request");
      // Generated clients name their functions after this id.
      const id = operation.operationId === undefined ? [] : [`"${operation.operationId}"`];
      add(surface, `${route} request`, "id", "absent", ...id);
      for (const { name, in: where, required, schema } of operation.parameters ?? []) {
        // A key in the path excludes `key64`, although old documents list it.
        if (where !== "path" && !(name === "key64" && route.endsWith("{}"))) {
          // A parameter that may be repeated may also be given once.
          const member = where === "query" ? `?${name}` : name.toLowerCase();
          request.member(member, schema.items ?? schema, required === true);
        }
      }
      request.content(operation.requestBody?.content);
      for (const [status, { headers = {}, content }] of Object.entries(operation.responses)) {
        const answer = into(`answer ${status}`);
        answer.member("status", { type: "integer" }, true);
        Object.keys(headers).forEach((name) => answer.member(name.toLowerCase(), text, false));
        answer.content(method === "head" ? {} : content);
      }
    }
  }
}

const text = { type: "string" };

/** Adds the members of schemas to one place, with paths such as `body.items[].key`. */
class Walk {
  readonly #add: (member: string, ...type: string[]) => void;
  readonly #components: Record<string, Schema>;

  constructor(surface: Surface, place: string, components: Record<string, Schema>) {
    this.#add = (member, ...type) => add(surface, place, member, ...type);
    this.#components = components;
  }

  content(content: Content = {}): void {
    for (const [type, { schema = {} }] of Object.entries(content)) {
      if (type.endsWith("json")) {
        this.member(type.endsWith("ndjson") ? "line" : "body", schema, true);
      }
    }
  }

  member(path: string, given: Schema, isRequired: boolean): void {
    const schema = this.#resolved(given);
    const choices = schema.anyOf ?? schema.oneOf;
    this.#add(path, ...(choices ? [] : typeOf(schema)), ...(isRequired ? [] : ["absent"]));
    for (const choice of choices ?? []) {
      // Each kind of operation has its own members.
      const [op, ...others] = wordsOf(this.#resolved(choice).properties?.["op"] ?? {});
      this.member(op === undefined || others.length > 0 ? path : `${path}(${op})`, choice, true);
    }
    if (choices !== undefined && path.endsWith("]")) {
      this.#add(path, ...choices.flatMap((choice) => this.#resolved(choice).type ?? []));
    }
    if (schema.items !== undefined) {
      this.member(`${path}[]`, schema.items, true);
    }
    for (const [name, each] of Object.entries(schema.properties ?? {})) {
      this.member(`${path}.${name}`, each, schema.required?.includes(name) === true);
    }
  }

  #resolved(schema: Schema): Schema {
    return this.#components[schema.$ref?.split("/").at(-1) ?? ""] ?? schema;
  }
}

function wordsOf(schema: Schema): unknown[] {
  return schema.const === undefined ? (schema.enum ?? []) : [schema.const];
}

/** Returns the alternatives that a schema allows, without those of its members. */
export function typeOf(schema: Schema): string[] {
  const { minimum, maximum } = schema;
  const words = wordsOf(schema);
  if (words.length > 0) {
    return words.map((word) =>
      typeof word === "string" || word === null ? JSON.stringify(word) : typeof word,
    );
  }
  const hasRange = minimum !== undefined && maximum !== undefined;
  const types = hasRange ? [`${minimum}..${maximum}`] : [schema.type ?? "any"].flat();
  return schema.nullable === true ? [...types, "null"] : types;
}
