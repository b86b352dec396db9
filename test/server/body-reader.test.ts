import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { test } from "node:test";
import type { FastifyRequest } from "fastify";
import { ServiceError } from "../../server/base/api/errors.ts";
import { readBody } from "../../server/protocols/http/forms/body-reader.ts";

const limit = { bytesMax: 100, refusal: () => new ServiceError("body_too_large", "") };

/** Reads a body of two parts. If `isAnswered`, the request is answered between them. */
function bodiesRead(isAnswered: boolean): readonly string[] {
  const raw = new EventEmitter();
  const exchange = { isOpen: true, countIn() {}, part: () => ({ hold: () => null }) };
  const request = { raw, headers: {}, exchange } as unknown as FastifyRequest;
  const bodies: string[] = [];
  readBody(request, limit, (error, body) => bodies.push(error?.message ?? String(body)));
  raw.emit("data", Buffer.from("first "));
  exchange.isOpen = !isAnswered;
  raw.emit("data", Buffer.from("second"));
  raw.emit("end");
  return bodies;
}

test("a part of a body is never taken for the whole", () => {
  assert.deepEqual(bodiesRead(false), ["first second"]);
  assert.deepEqual(bodiesRead(true), []);
});
