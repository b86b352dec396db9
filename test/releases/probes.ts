import assert from "node:assert/strict";
import type { Probe } from "./contents.ts";
import { type RecordedProbe, type Request, send } from "./directory.ts";

/** Sends probes with the headers `identity`, and returns them with their answers. */
export async function answer(
  url: string,
  list: readonly Probe[],
  identity: object,
): Promise<RecordedProbe[]> {
  const probes = [];
  let isAfterWrite = false;
  for (const [status, line, payload = null, headers = {}] of list) {
    const request: Request = [line, payload, { ...identity, ...headers }];
    const { status: actual, body } = await send(url, request);
    assert.equal(actual, status, `${line}: ${JSON.stringify(body)}`);
    isAfterWrite ||= !/^GET|\/range$/.test(line) && !("idempotency-key" in headers);
    // Only the code of an error is stable, and only the revision in a header of etcd.
    const { code, header } = Object(body);
    const kept = header ? { ...Object(body), header: { revision: header.revision } } : body;
    const stable = status < 400 ? kept : { code };
    probes.push({ request, answer: { status, body: stable }, isAfterWrite });
  }
  return probes;
}

/** Checks that a node answers as the release did. */
export async function checkProbes(url: string, probes: readonly RecordedProbe[]): Promise<void> {
  for (const { request, answer, isAfterWrite } of probes.flatMap(withCurrentNames)) {
    const now = await send(url, request);
    assert.deepEqual({ request, answer: asBefore(now, answer, isAfterWrite) }, { request, answer });
  }
}

/** Recordings have the names `prev` and `locks`, which are now `previous` and `items`. */
function withCurrentNames(probe: RecordedProbe): readonly RecordedProbe[] {
  // A kept answer belongs to the exact request, and no client can send this one any more.
  if (/\bprev\b/.test(JSON.stringify(probe.request))) {
    return [];
  }
  if (probe.request[0] !== "GET /v1/locks") {
    return [probe];
  }
  const { locks, ...others } = Object(probe.answer.body);
  return [{ ...probe, answer: { ...probe.answer, body: { items: locks, ...others } } }];
}

/** The revision of a namespace, which rises at each start. */
const namespaceRevision = /\.(header|namespaces)\.revision$/;

/** Returns the members of `now` that `before` also has, in the form that they had then. */
function asBefore(now: unknown, before: unknown, isAfterWrite: boolean, path = ""): unknown {
  const name = path.slice(path.lastIndexOf(".") + 1);
  if (Array.isArray(now) && Array.isArray(before)) {
    return now.map((each, at) => asBefore(each, before[at], isAfterWrite, path));
  }
  if (typeof now === "object" && now !== null && typeof before === "object" && before !== null) {
    const members = new Map(Object.entries(now));
    return Object.fromEntries(
      Object.entries(before).map(([each, old]) => [
        each,
        asBefore(members.get(each), old, isAfterWrite, `${path}.${each}`),
      ]),
    );
  }
  if (isAfterWrite && /revision|token/.test(name) && typeof now === "string") {
    return before;
  }
  if (namespaceRevision.test(path) && Number(now) > Number(before)) {
    return before;
  }
  if (name === "expires_in_ms" && typeof now === "number" && typeof before === "number") {
    return Math.abs(now - before) < 600_000 ? before : now;
  }
  // In release 200dab47, a version was a number.
  return name === "version" && typeof before === "number" ? Number(now) : now;
}
