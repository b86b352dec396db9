import {
  diag,
  DiagLogLevel,
  SpanKind,
  SpanStatusCode,
  TraceFlags,
  type HrTime,
  type SpanContext,
} from "@opentelemetry/api";
import {
  defaultResource,
  detectResources,
  envDetector,
  resourceFromAttributes,
  type Resource,
} from "@opentelemetry/resources";
import {
  BatchSpanProcessor,
  ConsoleSpanExporter,
  type ReadableSpan,
  type SpanExporter,
} from "@opentelemetry/sdk-trace";
import type { TracingSettings } from "./tracing-settings.ts";
import type { FinishedSpan } from "./tracing.ts";

/**
 * Sends finished spans to an OpenTelemetry collector over OTLP. No other file imports the
 * OpenTelemetry SDK, whose import takes 100 ms and 60 MB of memory. So `tracing-start.ts` imports
 * this file only when a collector is configured.
 *
 * The SDK batches, queues and retries, and reads OTEL_EXPORTER_OTLP_* (except the protocol),
 * OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES. The spans come from Flotilla's own `Tracer`,
 * which creates no spans for requests that are not sampled.
 */
export class OtlpExporter {
  readonly #settings: TracingSettings;
  readonly #processors: readonly BatchSpanProcessor[];
  readonly #resource: Resource;

  /** Loads and starts the exporters that the settings name. */
  static async open(
    settings: TracingSettings,
    options: OtlpExporterOptions,
  ): Promise<OtlpExporter> {
    // The SDK reports invalid variables to this logger. It would repeat later failures.
    const warn = (message: string): void => options.warn(`OpenTelemetry: ${message}`);
    diag.setLogger(
      { error: warn, warn, info: warn, debug: warn, verbose: warn },
      DiagLogLevel.WARN,
    );
    try {
      const exporters = await Promise.all(settings.exporters.map(exporterOf));
      return new OtlpExporter(exporters, settings, options);
    } finally {
      diag.disable();
    }
  }

  private constructor(
    exporters: readonly SpanExporter[],
    settings: TracingSettings,
    options: OtlpExporterOptions,
  ) {
    this.#settings = settings;
    this.#resource = defaultResource()
      .merge(
        resourceFromAttributes({
          "service.name": "flotilla",
          "service.instance.id": options.nodeId,
          "service.version": options.version,
        }),
      )
      .merge(detectResources({ detectors: [envDetector] }));
    const { maxQueueSize, maxExportBatchSize } = settings.batches;
    this.#processors = exporters.map(
      (exporter) =>
        new BatchSpanProcessor({
          ...settings.batches,
          maxExportBatchSize: Math.min(maxExportBatchSize, maxQueueSize),
          exporter: new CountingExporter(exporter, options),
        }),
    );
  }

  /** Queues a span. The SDK drops it if a slow collector has filled the queue. */
  export(span: FinishedSpan): void {
    const converted = readable(span, this.#resource, this.#settings);
    for (const processor of this.#processors) {
      processor.onEnd(converted);
    }
  }

  /** Sends the queued spans and stops. Never rejects: `onResult` receives the failures. */
  async stop(): Promise<void> {
    await Promise.allSettled(this.#processors.map((processor) => processor.shutdown()));
  }
}

async function exporterOf(name: TracingSettings["exporters"][number]): Promise<SpanExporter> {
  switch (name) {
    case "console":
      return new ConsoleSpanExporter();
    case "grpc":
      return new (await import("@opentelemetry/exporter-trace-otlp-grpc")).OTLPTraceExporter();
    case "http/protobuf":
      return new (await import("@opentelemetry/exporter-trace-otlp-proto")).OTLPTraceExporter();
    case "http/json":
      return new (await import("@opentelemetry/exporter-trace-otlp-http")).OTLPTraceExporter();
  }
}

/** The identity of the node, and callbacks for warnings and results. */
export interface OtlpExporterOptions {
  readonly nodeId: string;
  readonly version: string;
  /** Called for each variable that is ignored, and when exports begin to fail. */
  readonly warn: (message: string) => void;
  /** Called with the result of each batch of spans. */
  readonly onResult: (result: SpanFate, spans: number) => void;
}

/**
 * The result of an export. `failed` means that the collector refused the spans, or that the SDK
 * could not reach it in several attempts.
 */
export type SpanFate = "exported" | "failed";

class CountingExporter implements SpanExporter {
  readonly #exporter: SpanExporter;
  readonly #options: OtlpExporterOptions;
  #isFailing = false;

  constructor(exporter: SpanExporter, options: OtlpExporterOptions) {
    this.#exporter = exporter;
    this.#options = options;
  }

  export(...[spans, done]: Parameters<SpanExporter["export"]>): void {
    this.#exporter.export(spans, (result) => {
      // 0 is `ExportResultCode.SUCCESS`. Flotilla does not depend on the package that exports this
      // enum.
      const fate = result.code === 0 ? "exported" : "failed";
      this.#options.onResult(fate, spans.length);
      if (fate === "failed" && !this.#isFailing) {
        this.#options.warn(`spans could not be exported: ${String(result.error)}`);
      }
      this.#isFailing = fate === "failed";
      done(result);
    });
  }

  async forceFlush(): Promise<void> {
    await this.#exporter.forceFlush?.();
  }

  shutdown(): Promise<void> {
    return this.#exporter.shutdown();
  }
}

const kinds = {
  internal: SpanKind.INTERNAL,
  server: SpanKind.SERVER,
  client: SpanKind.CLIENT,
} as const;

function readable(
  span: FinishedSpan,
  resource: Resource,
  { attributesMax, attributeLengthMax }: TracingSettings,
): ReadableSpan {
  const attributes = Object.entries(span.attributes).map(
    ([name, value]) =>
      [name, typeof value === "string" ? value.slice(0, attributeLengthMax) : value] as const,
  );
  const context = (spanId: string): SpanContext => ({
    traceId: span.traceId,
    spanId,
    traceFlags: TraceFlags.SAMPLED,
  });
  return {
    name: span.name,
    kind: kinds[span.kind],
    spanContext: () => context(span.spanId),
    ...(span.parentSpanId === null ? {} : { parentSpanContext: context(span.parentSpanId) }),
    startTime: highResolution(span.startMs),
    endTime: highResolution(span.endMs),
    duration: highResolution(span.endMs - span.startMs),
    status:
      span.error === null
        ? { code: SpanStatusCode.UNSET }
        : { code: SpanStatusCode.ERROR, message: span.error },
    attributes: Object.fromEntries(attributes.slice(0, attributesMax)),
    links: [],
    events: [],
    ended: true,
    resource,
    instrumentationScope: { name: "flotilla" },
    droppedAttributesCount: Math.max(0, attributes.length - attributesMax),
    droppedEventsCount: 0,
    droppedLinksCount: 0,
  };
}

/**
 * Converts milliseconds to seconds and nanoseconds. The result is rounded to microseconds, because
 * a double cannot represent the milliseconds since 1970 more precisely.
 */
function highResolution(milliseconds: number): HrTime {
  const microseconds = Math.round(milliseconds * 1000);
  return [Math.floor(microseconds / 1e6), (microseconds % 1e6) * 1000];
}
