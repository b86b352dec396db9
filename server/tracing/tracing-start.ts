import { Tracer } from "./tracing.ts";

/** The tracer of a node, and a function that stops it. */
export interface Tracing {
  readonly tracer: Tracer;
  /** Sends the queued spans and stops the exporter. */
  stop(): Promise<void>;
}

/** The identity of the node, and a callback for the results of exports. */
export interface TracingOptions {
  readonly nodeId: string;
  readonly version: string;
  readonly onResult: (result: "exported" | "failed", spans: number, error: Error | null) => void;
}

/**
 * Starts tracing if the environment configures a collector, with OTEL_EXPORTER_OTLP_ENDPOINT or
 * OTEL_EXPORTER_OTLP_TRACES_ENDPOINT. Otherwise returns null without importing OpenTelemetry.
 * Throws if the OpenTelemetry packages are not installed.
 */
export async function startTracing(options: TracingOptions): Promise<Tracing | null> {
  // These variables are not part of `server/config/config.ts`, because OpenTelemetry defines them
  // and its SDK reads them.
  const endpoints = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];
  if (endpoints.every((name) => (process.env[name] ?? "") === "")) {
    return null;
  }
  const { OtlpExporter } = await import("./otlp-exporter.ts").catch((cause: unknown) => {
    throw new Error(
      "OTEL_EXPORTER_OTLP_ENDPOINT is set but the OpenTelemetry packages are missing: install Flotilla again",
      { cause },
    );
  });
  const exporter = new OtlpExporter(options);
  const tracer = new Tracer({
    export: (span) => exporter.export(span),
    sampleRatio: sampleRatio(process.env["OTEL_TRACES_SAMPLER_ARG"] ?? ""),
    random: Math.random,
    now: () => performance.timeOrigin + performance.now(),
  });
  return { tracer, stop: () => exporter.stop() };
}

/**
 * Returns the fraction of requests to trace among those without a traceparent header. The default
 * is 1, as in the OpenTelemetry standard.
 */
function sampleRatio(written: string): number {
  const ratio = written === "" ? 1 : Number(written);
  if (!(ratio >= 0 && ratio <= 1)) {
    throw new Error(
      `OTEL_TRACES_SAMPLER_ARG is ${JSON.stringify(written)}; it must be a number from 0 to 1`,
    );
  }
  return ratio;
}
