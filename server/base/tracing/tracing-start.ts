import type { OtlpExporterOptions } from "./otlp-exporter.ts";
import { readTracingSettings } from "./tracing-settings.ts";
import { Tracer } from "./tracing.ts";

/** The tracer of a node, and a function that stops it. */
export interface Tracing {
  readonly tracer: Tracer;
  /** Sends the queued spans and stops the exporter. */
  stop(): Promise<void>;
}

/**
 * Starts tracing if the environment names a collector or an exporter. Otherwise returns null
 * without importing OpenTelemetry. Throws only if the OpenTelemetry packages are not installed.
 */
export async function startTracing(options: OtlpExporterOptions): Promise<Tracing | null> {
  // These variables are not part of the settings, because OpenTelemetry defines them,
  // and an invalid one must not stop the node.
  const settings = readTracingSettings(process.env, options.warn);
  if (settings === null) {
    return null;
  }
  const { OtlpExporter } = await import("./otlp-exporter.ts").catch((cause: unknown) => {
    throw new Error(
      "tracing is configured but the OpenTelemetry packages are missing: install Flotilla again",
      { cause },
    );
  });
  const exporter = await OtlpExporter.open(settings, options).catch((error: unknown) => {
    options.warn(`tracing is off, because its exporter cannot start: ${String(error)}`);
    return null;
  });
  if (exporter === null) {
    return null;
  }
  const tracer = new Tracer({
    export: (span) => exporter.export(span),
    sampleRatio: settings.sampleRatio,
    ignoresParent: settings.ignoresParent,
    random: Math.random,
    now: () => performance.timeOrigin + performance.now(),
  });
  return { tracer, stop: () => exporter.stop() };
}
