import { S3Client } from "@aws-sdk/client-s3";

/** With the library's pauses, these attempts bridge an outage of a few seconds. */
const attemptsMax = 7;
const connectMs = 10_000;
const silenceMs = 30_000;

/**
 * Returns a client that takes credentials, region and endpoint from the variables and files of the
 * AWS tools. Its idle connections do not keep the process alive.
 */
export async function createS3Client(): Promise<S3Client> {
  const { env } = process;
  // On Node.js 20, the library would print a notice about its own future releases.
  env["AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED"] ??= "true";
  const defaults = new S3Client({}).config;
  const region =
    env["AWS_REGION"] ||
    env["AWS_DEFAULT_REGION"] ||
    (await defaults.region().catch(() => "us-east-1"));
  return new S3Client({
    region,
    followRegionRedirects: true,
    ...(env["AWS_MAX_ATTEMPTS"] ? {} : { maxAttempts: attemptsMax }),
    requestHandler: { connectionTimeout: connectMs, socketTimeout: silenceMs },
    // Most servers besides Amazon's have no host name for each bucket, and some lack the newer
    // checksums. Uploads carry Content-MD5 instead, and backups have checksums of their own.
    endpointProvider: (parameters, context) =>
      defaults.endpointProvider(
        { ...parameters, ForcePathStyle: parameters.Endpoint !== undefined },
        context,
      ),
    requestChecksumCalculation: "WHEN_REQUIRED",
    responseChecksumValidation: "WHEN_REQUIRED",
  });
}

/** An error of the library. */
export interface S3Failure extends NodeJS.ErrnoException {
  readonly $metadata?: { readonly httpStatusCode?: number; readonly attempts?: number };
}

/** Returns the cause of an error of the library, with advice if there is any. */
export function s3CauseOf(error: unknown): string {
  const { name, message, code, $metadata } = error as S3Failure;
  const [line = ""] = (message || (code ?? name)).split("\n");
  const status = $metadata?.httpStatusCode ?? 0;
  if (name === "CredentialsProviderError") {
    return `${line}. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE`;
  }
  if (status >= 300) {
    return `${line} (${name}, status ${status})`;
  }
  return code === undefined && name !== "TimeoutError"
    ? line
    : `the S3 server cannot be reached (${line})`;
}
