import { createRequire } from "node:module";
import type AjvCompiler from "@fastify/ajv-compiler";
import type { Options } from "@fastify/ajv-compiler";
import type { FastifySchema, FastifySchemaCompiler, FastifyServerOptions } from "fastify";
import { formError } from "../forms/json-errors.ts";
import { textRefusal } from "../forms/json-body.ts";

const require = createRequire(import.meta.url);

const options: Options = {
  coerceTypes: false,
  removeAdditional: false,
  discriminator: true,
  // The schemas are part of the program, so checking them against the definition of JSON Schema
  // would only delay the first request.
  validateSchema: false,
  // Errors then contain the schema that the value does not match, which `formError` needs.
  verbose: true,
};

/**
 * Returns a compiler for the schemas of JSON bodies. Its validators also refuse strings that are
 * not valid Unicode.
 *
 * Ajv is loaded for the first body, and each schema is compiled when it is first needed. Otherwise
 * both would take a third of the time that the node needs to start. The bundle contains Ajv, so
 * this reads no file.
 */
export function lazyValidation(): FastifySchemaCompiler<FastifySchema> {
  const compile = once(() => {
    const makeFactory: typeof AjvCompiler = require("@fastify/ajv-compiler");
    return makeFactory()({}, { customOptions: options });
  });
  return ({ schema }) => {
    // The compiler expects an object with the member `schema`, although its type asks for the
    // schema itself.
    const compiled = once(() => compile()({ schema }));
    return (body: unknown) => {
      const validate = compiled();
      const error = validate(body) === true ? textRefusal(body) : formError(validate.errors ?? []);
      return error === null || { error };
    };
  };
}

/** Replaces Fastify's own compilers, so that Fastify does not load them. They would not be used. */
export const noCompilers: NonNullable<FastifyServerOptions["schemaController"]> = {
  compilersFactory: {
    buildValidator: () => {
      throw new Error("lazyValidation is set instead");
    },
    buildSerializer: () => () => JSON.stringify,
  },
};

function once<T>(make: () => T): () => T {
  let made: { readonly value: T } | null = null;
  return () => (made ??= { value: make() }).value;
}
