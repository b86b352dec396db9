import { isUtf8 } from "node:buffer";
import type { FastifyRequest } from "fastify";
import { type Schema, Type } from "../../../../cluster/documents/schema.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { type LimitName, limitText } from "../../../base/api/limits.ts";
import { parseDuration, durationMaxMs } from "../../../base/runtime/duration.ts";
import {
  durationForm,
  durationPattern,
  durationExcess,
  mistakeText,
  ttlExcess,
} from "./duration.ts";
import { decodePercent, splitTarget } from "./percent.ts";

/** A query parameter, with its parser and its documentation. */
export interface Parameter<Value> {
  readonly schema: Schema;
  /** The value if the request does not have the parameter. */
  readonly otherwise: Value;
  /** Parses the value. Returns null if it is malformed. */
  readonly read: (bytes: Buffer) => { readonly value: Value } | null;
  /** Describes the allowed values, for the error message. */
  readonly allowed: string;
  /** Names the limit that a refused value exceeds. Returns null if the value is malformed. */
  readonly excess?: ((text: string) => string | null) | undefined;
  /** Combines the values of a repeated parameter. Without it, repeating is an error. */
  join?(before: Value, next: Value): Value;
}

type ValuesOf<Parameters> = {
  readonly [Name in keyof Parameters]: Parameters[Name] extends Parameter<infer Value>
    ? Value
    : never;
};

/** The query parameters of a route. */
export interface QueryForm<Parameters> {
  readonly parameters: Parameters;
  /** Parses a query without its `?`. Throws if a parameter is unknown, repeated or malformed. */
  parse(query: string): ValuesOf<Parameters>;
  /** Parses the query in the URL of a request, like `parse`. */
  parseUrl(request: FastifyRequest): ValuesOf<Parameters>;
}

/** A form with any parameters. */
export type AnyQueryForm = QueryForm<Readonly<Record<string, Parameter<unknown>>>>;

/**
 * Declares the query parameters of a route. Requests with other parameters are refused. Otherwise a
 * client that misspells `?ttl=` would store a value that never expires.
 */
export function queryForm<Parameters extends Readonly<Record<string, Parameter<unknown>>>>(
  parameters: Parameters,
): QueryForm<Parameters> {
  const names = new Map(Object.entries(parameters));
  const standard = Object.fromEntries([...names].map(([name, each]) => [name, each.otherwise]));
  // Each value is parsed by the parameter of the same name, so the types match.
  const parse = (query: string) =>
    (query === "" ? standard : readAll(query, names, standard)) as ValuesOf<Parameters>;
  return { parameters, parse, parseUrl: ({ raw }) => parse(splitTarget(raw.url ?? "").query) };
}

const noQuery = queryForm({});

/** Throws a `ServiceError` if the request has any query parameter. */
export function refuseQuery(request: FastifyRequest): void {
  noQuery.parseUrl(request);
}

function readAll(
  query: string,
  parameters: ReadonlyMap<string, Parameter<unknown>>,
  standard: Readonly<Record<string, unknown>>,
): Record<string, unknown> {
  const values: Record<string, unknown> = { ...standard };
  const seen = new Set<string>();
  for (const pair of query.split("&")) {
    if (pair === "") {
      continue;
    }
    const mark = pair.indexOf("=");
    const name = parameterNameOf(pair);
    const parameter = parameters.get(name);
    if (parameter === undefined) {
      throw unknownParameter(name, [...parameters.keys()]);
    }
    if (seen.has(name) && parameter.join === undefined) {
      throw new ServiceError("bad_request", `the parameter ${name} is given twice`);
    }
    const bytes = decodePercent(mark < 0 ? "" : pair.slice(mark + 1), true);
    const read = bytes === null ? null : parameter.read(bytes);
    if (read === null) {
      const excess = bytes === null ? null : (parameter.excess?.(bytes.toString()) ?? null);
      const detail = mistakeText(`the parameter ${name}`, excess, parameter.allowed);
      throw new ServiceError("bad_request", detail, { extra: { parameter: name } });
    }
    values[name] = seen.has(name) ? parameter.join?.(values[name], read.value) : read.value;
    seen.add(name);
  }
  return values;
}

/** Returns the name in a pair `name=value` of a query. Throws if it has a broken escape. */
export function parameterNameOf(pair: string): string {
  const mark = pair.indexOf("=");
  return decodeText(mark < 0 ? pair : pair.slice(0, mark));
}

/** Returns the value of one parameter, or null, before the query is parsed with a form. */
export function parameterOf(query: string, name: string): string | null {
  const pair = query.split("&").find((each) => each !== "" && parameterNameOf(each) === name);
  const mark = pair?.indexOf("=") ?? -1;
  return pair === undefined ? null : mark < 0 ? "" : decodeText(pair.slice(mark + 1));
}

function unknownParameter(name: string, allowed: readonly string[]): ServiceError {
  const known = allowed.length === 0 ? "takes none" : `takes ${allowed.join(", ")}`;
  return new ServiceError(
    "unknown_parameter",
    `there is no parameter ${JSON.stringify(name)} here; this route ${known}`,
    { extra: { parameter: name, allowed } },
  );
}

function decodeText(text: string): string {
  const bytes = decodePercent(text, true);
  if (bytes === null || !isUtf8(bytes)) {
    throw new ServiceError("bad_request", "the query has a broken % escape");
  }
  return bytes.toString();
}

/** Declares a parameter of UTF-8 text. `read` converts it, or returns undefined to refuse it. */
export function textParameter<Value, Otherwise extends Value | null>(options: {
  readonly description: string;
  readonly allowed: string;
  readonly otherwise: Otherwise;
  readonly pattern?: string;
  readonly read: (text: string) => Value | undefined;
  readonly excess?: (text: string) => string | null;
}): Parameter<Value | Otherwise> {
  const { description, allowed, otherwise, pattern, excess } = options;
  return {
    schema: Type.String({
      description: `${description} Form: ${allowed}.`,
      ...(pattern === undefined ? {} : { pattern }),
    }),
    otherwise,
    allowed,
    excess,
    read: (bytes) => {
      const value = isUtf8(bytes) ? options.read(bytes.toString()) : undefined;
      return value === undefined ? null : { value };
    },
  };
}

/** Declares a parameter of any bytes, percent-encoded. The value is null if it is missing. */
export function bytesParameter(description: string, bytesMax: number): Parameter<Buffer | null> {
  return {
    schema: Type.String(description),
    otherwise: null,
    allowed: `at most ${bytesMax} bytes, percent-encoded`,
    read: (value) => (value.length <= bytesMax ? { value } : null),
  };
}

/** Like `bytesParameter`, for a key or a part of one. */
export function keyParameter(description: string, keyBytesMax: number): Parameter<Buffer | null> {
  return {
    ...bytesParameter(description, keyBytesMax),
    excess: () => limitText("key", keyBytesMax),
  };
}

/** Declares a parameter that a request may repeat. The value is the list of all its values. */
export function listParameter<Value>(each: Parameter<Value | null>): Parameter<Value[]> {
  return {
    schema: Type.Array(each.schema),
    otherwise: [],
    allowed: each.allowed,
    excess: each.excess,
    read: (bytes) => {
      const read = each.read(bytes);
      return read === null || read.value === null ? null : { value: [read.value] };
    },
    join: (before, next) => {
      before.push(...next);
      return before;
    },
  };
}

/** Declares a parameter that is true or false. `?name` alone means true. */
export function switchParameter(description: string): Parameter<boolean> {
  return {
    schema: Type.Boolean({ description, default: false }),
    otherwise: false,
    allowed: "true or false (or 1 or 0)",
    read: (bytes) => {
      const text = bytes.toString("latin1");
      const isOn = text === "" || text === "1" || text === "true";
      return isOn || text === "0" || text === "false" ? { value: isOn } : null;
    },
  };
}

/** Declares a parameter that is a whole number from `min` to `max`. */
export function numberParameter<Otherwise extends number | null>(options: {
  readonly description: string;
  readonly otherwise: Otherwise;
  readonly min: number;
  readonly max: number;
  /** The limit that `max` is, if a flag sets it. */
  readonly limit?: LimitName;
}): Parameter<number | Otherwise> {
  const { description, otherwise, min, max, limit } = options;
  const standard = otherwise === null ? {} : { default: otherwise };
  return {
    schema: Type.Integer({ description, minimum: min, maximum: max, ...standard }),
    otherwise,
    allowed: `a whole number from ${min} to ${max}`,
    excess: (text) => (limit !== undefined && Number(text) > max ? limitText(limit, max) : null),
    read: (bytes) => {
      const text = bytes.toString("latin1");
      const value = /^\d{1,16}$/.test(text) ? Number(text) : -1;
      return value >= min && value <= max ? { value } : null;
    },
  };
}

/** Declares a duration of at most `maxMs`. Its value is in milliseconds, or null if missing. */
export function durationParameter(
  description: string,
  maxMs: number,
  limit: LimitName = "duration",
): Parameter<number | null> {
  return textParameter({
    description,
    allowed: `${durationForm}; at most ${maxMs}ms`,
    pattern: durationPattern,
    excess: (text) => durationExcess(text, limit, maxMs),
    otherwise: null,
    read: (text) => {
      const value = parseDuration(text);
      return value === null || value > maxMs ? undefined : value;
    },
  });
}

/** Like `durationParameter`, for the time to live of a claim or a TTL group. */
export function lifetimeParameter(description: string): Parameter<number | null> {
  return { ...durationParameter(description, durationMaxMs), excess: ttlExcess };
}

/** Declares a parameter that is one of several words. */
export function wordParameter<const Word extends string>(
  description: string,
  words: readonly Word[],
  otherwise: Word,
): Parameter<Word> {
  return {
    schema: Type.String({ description, enum: [...words], default: otherwise }),
    otherwise,
    allowed: `one of ${words.join(", ")}`,
    read: (bytes) => {
      const word = words.find((each) => each === bytes.toString("latin1"));
      return word === undefined ? null : { value: word };
    },
  };
}
