import { isUtf8 } from "node:buffer";
import type { FastifyInstance, FastifyRequest } from "fastify";
import { runWork } from "../../../base/runtime/long-work.ts";
import { type BodyLimit, readBody } from "./body-reader.ts";
import { fitsOperations } from "./json-structure.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { sizeRefusal, tooManyParts } from "../../../base/api/limits.ts";

declare module "fastify" {
  interface FastifyContextConfig {
    /** Set if the route's JSON has another limit than `--batch-bytes-max`. */
    jsonLimit?: BodyLimit;
  }
}

/*
 * Bodies and strings that are not valid Unicode are refused. Otherwise invalid UTF-8, and halves of
 * surrogate pairs such as "\ud800", would silently become U+FFFD. Different keys would become
 * equal, and values would change.
 */

/** A document up to this size is always parsed quickly, so its structure is not checked. */
const smallBytesMax = 16 * 1024;

/**
 * Content types that clients send by default. Fastify writes `/` for a request without a content
 * type. `curl -d` sends the second type, and `fetch` sends the third type with a text.
 */
const unchosenTypes = [/^\/$/, "application/x-www-form-urlencoded", "text/plain"];

/**
 * Makes Fastify read JSON bodies, even if the request has no content type. Pages of other sites can
 * send requests without a JSON content type, and the browser sends no preflight request first. But
 * `BrowserFilter` has already refused these requests.
 *
 * Two kinds of bodies are refused: those that are not valid UTF-8, and those with more structure
 * than `operationsMax` operations need; see `fitsOperations`.
 */
export function readJsonStrictly(
  app: FastifyInstance,
  operationsMax: number,
  bytesMax: number,
): void {
  const usual = {
    bytesMax,
    refusal: () => sizeRefusal("body_too_large", "the body is too large", "jsonBody", bytesMax),
  };
  const parse = app.getDefaultJsonParser("error", "error");
  app.removeContentTypeParser("text/plain");
  const read = (
    request: FastifyRequest,
    body: Buffer,
    done: (error: Error | null, document?: unknown) => void,
  ): void => {
    if (body.length === 0 && request.method === "DELETE") {
      // Many clients send a JSON content type with every request, even without a body.
      done(null, undefined);
    } else if (!isUtf8(body)) {
      done(notText("the body"));
    } else if (body.length > smallBytesMax && !fitsOperations(body, operationsMax)) {
      done(tooManyMembers(operationsMax));
    } else {
      void runWork(body.length, () => void parse(request, body.toString("utf8"), done));
    }
  };
  for (const type of ["application/json", ...unchosenTypes]) {
    app.addContentTypeParser(type, (request, _payload, done) => {
      const limit = request.routeOptions.config.jsonLimit ?? usual;
      readBody(request, limit, (error, body) =>
        body === undefined ? done(error) : read(request, body, done),
      );
    });
  }
}

function tooManyMembers(operationsMax: number): ServiceError {
  return new ServiceError(
    "bad_request",
    tooManyParts("the body has too many members or lists", operationsMax),
  );
}

/** Returns an error unless all strings of a JSON document are valid Unicode. */
export function textRefusal(document: unknown): ServiceError | null {
  const where = illFormedText(document);
  return where === null ? null : notText(where.slice(1));
}

/**
 * Returns the path of the first string that contains half of a surrogate pair, or null. The
 * recursion is safe, because the document has passed a schema that limits its depth.
 */
function illFormedText(value: unknown): string | null {
  if (typeof value === "string") {
    return value.isWellFormed() ? null : "";
  }
  if (typeof value === "object" && value !== null) {
    for (const [name, member] of Object.entries(value)) {
      const where = illFormedText(member);
      if (where !== null) {
        return `/${name}${where}`;
      }
    }
  }
  return null;
}

function notText(where: string): ServiceError {
  return new ServiceError(
    "bad_request",
    `${where} is not valid Unicode text; send a key with such bytes as key64, and a value with such bytes in base64 with "encoding":"base64"`,
  );
}
