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
