import { nearest } from "./read-settings.ts";

/** Variables by name, as in `process.env`. */
export type Environment = Record<string, string | undefined>;

function named(prefix: string, ends: string): readonly string[] {
  return ends.split(/\s+/).map((end) => prefix + end);
}

const exporterEnds = `ENDPOINT PROTOCOL HEADERS TIMEOUT COMPRESSION INSECURE CERTIFICATE
  CLIENT_CERTIFICATE CLIENT_KEY`;

/** The file with further authorities that servers of S3 and collectors of traces may have. */
export const authoritiesVariable = "NODE_EXTRA_CA_CERTS";

/** Variables of the node's libraries that a settings file may have. Any of them may be a secret. */
export const libraryVariables: readonly string[] = [
  ...named(
    "AWS_",
    `ACCESS_KEY_ID SECRET_ACCESS_KEY SESSION_TOKEN REGION DEFAULT_REGION PROFILE CONFIG_FILE
    SHARED_CREDENTIALS_FILE ENDPOINT_URL ENDPOINT_URL_S3 ENDPOINT_URL_STS MAX_ATTEMPTS RETRY_MODE
    IGNORE_CONFIGURED_ENDPOINT_URLS USE_FIPS_ENDPOINT USE_DUALSTACK_ENDPOINT ROLE_ARN
    ROLE_SESSION_NAME WEB_IDENTITY_TOKEN_FILE CONTAINER_CREDENTIALS_FULL_URI
    CONTAINER_CREDENTIALS_RELATIVE_URI CONTAINER_AUTHORIZATION_TOKEN
    CONTAINER_AUTHORIZATION_TOKEN_FILE EC2_METADATA_DISABLED EC2_METADATA_V1_DISABLED
    EC2_METADATA_SERVICE_ENDPOINT EC2_METADATA_SERVICE_ENDPOINT_MODE`,
  ),
  ...named(
    "OTEL_",
    `SDK_DISABLED SERVICE_NAME RESOURCE_ATTRIBUTES PROPAGATORS TRACES_EXPORTER TRACES_SAMPLER
    TRACES_SAMPLER_ARG BSP_SCHEDULE_DELAY BSP_EXPORT_TIMEOUT BSP_MAX_QUEUE_SIZE
    BSP_MAX_EXPORT_BATCH_SIZE ATTRIBUTE_COUNT_LIMIT ATTRIBUTE_VALUE_LENGTH_LIMIT
    SPAN_ATTRIBUTE_COUNT_LIMIT SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT`,
  ),
  ...named("OTEL_EXPORTER_OTLP_", exporterEnds),
  ...named("OTEL_EXPORTER_OTLP_TRACES_", exporterEnds),
  authoritiesVariable,
];

/** Returns whether the value of a variable in `libraryVariables` is a path. */
export function isLibraryPath(name: string): boolean {
  return /_(FILE|CERTS|CERTIFICATE|CLIENT_KEY)$/.test(name);
}

/** Variables that the command and the clients read, or set for the programs that they run. */
export const clientVariables = named(
  "FLOTILLA_",
  `ENDPOINTS OUTPUT TIMEOUT CONTEXT CONTEXTS TOKEN CA CERT KEY COMMAND LOCK LOCK_TOKEN LOCK_RUNS
  JOB JOB64 LAUNCHER_PID`,
);

/** Variables of the compose file, the scripts and the tests. */
const ofTools =
  /^FLOTILLA_(IMAGE|HTTP_PORT_\d+|ETCD_PORT|ENGINE_STATE|TEST_\w+|DRILL_SECONDS|(TTL|UNDO)_KEYS)$/;

/** Kubernetes sets these for each service. It also sets NAME_PORT, to a value like tcp://… */
const ofServices = /_(SERVICE_(HOST|PORT(_\w+)?)|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)$/;

/** Returns a warning for each `FLOTILLA_` variable that nothing reads. */
export function unknownVariables(env: Environment, settings: readonly string[]): string[] {
  const known = [...settings, ...clientVariables];
  return Object.entries(env)
    .filter(([name, value]) => name.startsWith("FLOTILLA_") && value && !known.includes(name))
    .filter(([name]) => !ofTools.test(name) && !ofServices.test(name))
    .filter(([name, value = ""]) => !(name.endsWith("_PORT") && /^(tcp|udp|sctp):/.test(value)))
    .map(([name]) => {
      const meant = nearestVariable(name, known);
      const hint = meant === null ? "--help lists all settings" : `did you mean ${meant}?`;
      return `${name} is not a setting, and has no effect; ${hint}`;
    });
}

/** Returns the variable that a name probably means. The name may also be written like a flag. */
export function nearestVariable(name: string, known: readonly string[]): string | null {
  // The common prefix would make all short names seem close to each other.
  const bare = (text: string): string =>
    text
      .toUpperCase()
      .replace(/[-. ]/g, "_")
      .replace(/^_*(FLOTILLA_)?/, "");
  const ends = known.map(bare);
  const end = nearest(bare(name), ends);
  return end === null ? nearest(name, known, 2) : (known[ends.indexOf(end)] ?? null);
}
