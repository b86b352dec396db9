import assert from "node:assert/strict";
import { afterEach, test, type TestContext } from "node:test";
import { Server, ServerCredentials, type handleUnaryCall } from "@grpc/grpc-js";
import { startTracing, type Tracing } from "../../server/base/tracing/tracing-start.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { OtlpReceiver } from "./support/otlp-receiver.ts";

const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/**
 * Starts tracing with the given environment variables. Returns the running tracing, and a list that
 * receives the result of each export.
 */
async function tracingWith(
  variables: Record<string, string>,
): Promise<{ tracing: Tracing | null; fates: [string, number][]; warnings: string[] }> {
  Object.assign(process.env, variables);
  const fates: [string, number][] = [];
  const warnings: string[] = [];
  const tracing = await startTracing({
    warn: (message) => warnings.push(message),
    nodeId: "n1",
    version: "1.2.3",
    onResult: (fate, spans) => fates.push([fate, spans]),
  });
  return { tracing, fates, warnings };
}

afterEach(() => {
  for (const name of Object.keys(process.env)) {
    if (name.startsWith("OTEL_")) {
      delete process.env[name];
    }
  }
});

test("without an endpoint there is no tracing", async () => {
  assert.equal((await tracingWith({})).tracing, null);
  assert.equal((await tracingWith({ OTEL_EXPORTER_OTLP_ENDPOINT: "" })).tracing, null);
});

test("the collector receives spans unchanged", async () => {
  const receiver = new OtlpReceiver();
  const before = BigInt(Date.now()) * 1_000_000n;
  const { tracing, fates } = await tracingWith({
    OTEL_EXPORTER_OTLP_ENDPOINT: await receiver.start(),
    OTEL_EXPORTER_OTLP_HEADERS: "x-team=a%20b",
  });
  assert.ok(tracing !== null);
  try {
    const request = tracing.tracer.beginRequest("PUT /v1/kv/*", traceparent);
    assert.ok(request !== null);
    const apply = tracing.tracer.begin("raft.apply", "internal", request.traceparent);
    apply?.set({ shard: 3, late: false, ratio: 0.5 });
    apply?.end();
    request.end("timed out");
  } finally {
    await tracing.stop();
    await receiver.stop();
  }
  const [apply, request] = receiver.spans;
  assert.ok(apply !== undefined && request !== undefined);
  assert.equal(apply.name, "raft.apply");
  assert.equal(apply.kind, 1);
  assert.equal(apply.statusCode, 0);
  assert.equal(apply.parentSpanId, request.spanId);
  assert.deepEqual(
    [...apply.attributes],
    [
      ["shard", "3"],
      ["late", "false"],
      ["ratio", "0.5"],
    ],
  );
  assert.equal(request.kind, 2);
  assert.equal(request.statusCode, 2);
  assert.equal(request.traceId, "0af7651916cd43dd8448eb211c80319c");
  assert.equal(request.parentSpanId, "b7ad6b7169203331");
  assert.equal(request.service, "flotilla");
  assert.equal(request.instance, "n1");
  assert.equal(receiver.headers[0]?.["x-team"], "a b");
  assert.deepEqual(fates, [["exported", 2]]);
  const after = BigInt(Date.now() + 1) * 1_000_000n;
  for (const { startTimeUnixNano, endTimeUnixNano } of receiver.spans) {
    assert.ok(startTimeUnixNano >= before && endTimeUnixNano >= startTimeUnixNano);
    assert.ok(endTimeUnixNano <= after);
  }
});

test("the standard variables name the service", async () => {
  const receiver = new OtlpReceiver();
  const { tracing } = await tracingWith({
    OTEL_EXPORTER_OTLP_ENDPOINT: await receiver.start(),
    OTEL_SERVICE_NAME: "orders",
    OTEL_RESOURCE_ATTRIBUTES: "deployment.environment.name=test",
  });
  try {
    tracing?.tracer.beginRequest("GET", traceparent)?.end();
    await tracing?.stop();
  } finally {
    await receiver.stop();
  }
  assert.equal(receiver.spans[0]?.service, "orders");
});

test("if the collector refuses spans, they are lost, with one warning", async () => {
  const receiver = new OtlpReceiver();
  const { tracing, fates, warnings } = await tracingWith({
    OTEL_BSP_MAX_EXPORT_BATCH_SIZE: "1",
    OTEL_EXPORTER_OTLP_ENDPOINT: await receiver.start(),
  });
  receiver.statusCode = 400;
  try {
    tracing?.tracer.beginRequest("GET", traceparent)?.end();
    tracing?.tracer.beginRequest("GET", traceparent)?.end();
    await tracing?.stop();
  } finally {
    await receiver.stop();
  }
  assert.deepEqual(fates, [
    ["failed", 1],
    ["failed", 1],
  ]);
  assert.equal(warnings.length, 1);
});

test("requests without a traceparent are traced unless the sampler's argument is 0", async () => {
  const receiver = new OtlpReceiver();
  const endpoint = { OTEL_EXPORTER_OTLP_ENDPOINT: await receiver.start() };
  try {
    const all = await tracingWith(endpoint);
    assert.notEqual(all.tracing?.tracer.beginRequest("GET", ""), null);
    await all.tracing?.stop();
    const none = await tracingWith({ ...endpoint, OTEL_TRACES_SAMPLER_ARG: "0" });
    assert.equal(none.tracing?.tracer.beginRequest("GET", ""), null);
    await none.tracing?.stop();
  } finally {
    await receiver.stop();
  }
});

/** Starts a collector, and tracing that sends to it. Both end with the test. */
async function collected(context: TestContext, variables: Record<string, string>) {
  const receiver = new OtlpReceiver();
  const endpoint = await receiver.start();
  const started = await tracingWith({ OTEL_EXPORTER_OTLP_ENDPOINT: endpoint, ...variables });
  context.after(async () => {
    await started.tracing?.stop();
    await receiver.stop();
  });
  return { receiver, ...started };
}

for (const variables of [{ OTEL_SDK_DISABLED: "TRUE" }, { OTEL_TRACES_EXPORTER: "None" }]) {
  test(`${JSON.stringify(variables)} turns tracing off`, async (context) => {
    const { tracing, warnings } = await collected(context, variables);
    assert.deepEqual([tracing, warnings], [null, []]);
  });
}

for (const [name, value] of Object.entries({
  OTEL_SDK_DISABLED: "1",
  OTEL_TRACES_EXPORTER: "zipkin",
  OTEL_TRACES_SAMPLER: "xray",
  OTEL_TRACES_SAMPLER_ARG: "2",
  OTEL_EXPORTER_OTLP_PROTOCOL: "udp",
  OTEL_EXPORTER_OTLP_TIMEOUT: "-1",
  OTEL_EXPORTER_OTLP_COMPRESSION: "zip",
  OTEL_BSP_MAX_QUEUE_SIZE: "0",
  OTEL_PROPAGATORS: "b3",
})) {
  test(`${name}=${value} is ignored with a warning`, async (context) => {
    const { tracing, warnings, receiver } = await collected(context, { [name]: value });
    assert.match(warnings.join(), new RegExp(name));
    tracing?.tracer.beginRequest("GET", "")?.end();
    await tracing?.stop();
    assert.equal(receiver.spans.length, 1);
  });
}

// The results are for a request without a parent, with a sampled one and with an unsampled one.
for (const [sampler, argument, expected] of [
  ["always_on", "0", [true, true, true]],
  ["ALWAYS_OFF", "", [false, false, false]],
  ["traceidratio", "0", [false, false, false]],
  ["traceidratio", "1", [true, true, true]],
  ["parentbased_always_on", "nonsense", [true, true, false]],
  ["parentbased_always_off", "", [false, true, false]],
  ["parentbased_traceidratio", "0", [false, true, false]],
] as const) {
  test(`the sampler ${sampler} with the argument "${argument}"`, async (context) => {
    const variables = { OTEL_TRACES_SAMPLER: sampler, OTEL_TRACES_SAMPLER_ARG: argument };
    const { tracing, warnings } = await collected(context, variables);
    const tracer = tracing?.tracer ?? assert.fail();
    const parents = ["", traceparent, traceparent.replace(/01$/, "00")];
    const sampled = parents.map((parent) => tracer.beginRequest("GET", parent) !== null);
    assert.deepEqual([sampled, warnings], [expected, []]);
    assert.equal(tracer.begin("raft.apply", "internal", traceparent) !== null, expected[1]);
  });
}

test("the variables for batches and attributes are used", async (context) => {
  const { tracing, receiver } = await collected(context, {
    OTEL_BSP_SCHEDULE_DELAY: "3600000",
    OTEL_BSP_MAX_EXPORT_BATCH_SIZE: "2",
    OTEL_ATTRIBUTE_COUNT_LIMIT: "1",
    OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT: "3",
  });
  for (let count = 0; count < 3; count++) {
    const span = tracing?.tracer.beginRequest("GET", "");
    span?.set({ route: "/v1/kv", code: 200 });
    span?.end();
  }
  await eventually("a batch", limits.stepMs, () => Promise.resolve(receiver.spans[0] ?? null));
  const received = receiver.spans.map(({ attributes }) => Object.fromEntries(attributes));
  assert.deepEqual(received, [{ route: "/v1" }, { route: "/v1" }]);
});

test("the protocol for traces overrides the general one", async (context) => {
  const { tracing, receiver } = await collected(context, {
    OTEL_EXPORTER_OTLP_PROTOCOL: "grpc",
    OTEL_EXPORTER_OTLP_TRACES_PROTOCOL: "http/protobuf",
  });
  // The collector decodes only JSON.
  receiver.statusCode = 400;
  tracing?.tracer.beginRequest("GET", "")?.end();
  await tracing?.stop();
  assert.equal(receiver.headers[0]?.["content-type"], "application/x-protobuf");
});

test("a collector for gRPC receives spans", async (context) => {
  const bodies: Buffer[] = [];
  const same = (bytes: Buffer): Buffer => bytes;
  const server = new Server();
  context.after(() => server.forceShutdown());
  const receive: handleUnaryCall<Buffer, Buffer> = ({ request }, answer) => {
    bodies.push(request);
    answer(null, Buffer.alloc(0));
  };
  const path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
  server.register(path, receive, same, same, "unary");
  const port = await new Promise<number>((resolve) =>
    server.bindAsync("127.0.0.1:0", ServerCredentials.createInsecure(), (_, at) => resolve(at)),
  );
  const { tracing, fates } = await tracingWith({
    OTEL_EXPORTER_OTLP_ENDPOINT: `http://127.0.0.1:${port}`,
    OTEL_EXPORTER_OTLP_PROTOCOL: "grpc",
    OTEL_EXPORTER_OTLP_TIMEOUT: "120000",
  });
  tracing?.tracer.beginRequest("a span's name", "")?.end();
  await tracing?.stop();
  assert.deepEqual(fates, [["exported", 1]]);
  assert.ok(bodies[0]?.includes("a span's name"));
});
