import { stat } from "node:fs/promises";
import { homedir } from "node:os";
import { join } from "node:path";
import { S3Client, type S3ClientConfig } from "@aws-sdk/client-s3";
import { connectionFault, type ConnectionFault } from "../../../cluster/diagnosis/connection.ts";

/** Minimum number of attempts for each request. With their pauses, they take a few seconds. */
const attemptsMin = 7;
/** Time for which a request is repeated if the server has answered before. */
const outageMs = 90_000;
const pauseMs = { first: 100, max: 2000 };
const connectMs = 10_000;
const silenceMs = 30_000;
/** The statuses with which servers refuse credentials. */
const refusals = [400, 401, 403];
const caSetting = "NODE_EXTRA_CA_CERTS";

/**
 * Returns a client that takes credentials, region and endpoint from the variables and files of the
 * AWS tools. Its idle connections do not keep the process alive. `onOutage` receives a line for
 * people when a request is still repeated after its first attempts.
 */
export async function createS3Client(onOutage = (_line: string): void => {}): Promise<S3Client> {
  const { env } = process;
  const defaults = new S3Client({}).config;
  const region =
    env["AWS_REGION"] ||
    env["AWS_DEFAULT_REGION"] ||
    (await defaults.region().catch(() => "us-east-1"));
  const renewal = await renewingCredentials(defaults.credentialDefaultProvider);
  const client = new S3Client({
    region,
    followRegionRedirects: true,
    credentialDefaultProvider: renewal.provider,
    ...(env["AWS_MAX_ATTEMPTS"] ? {} : { retryStrategy: outageRetries(onOutage) }),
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
  client.middlewareStack.add((next) => (call) => renewal.send(() => next(call)), {
    step: "initialize",
  });
  return client;
}

type ProviderMaker = NonNullable<S3ClientConfig["credentialDefaultProvider"]>;

/** The credentials of a client, and the function through which its requests must go. */
interface Renewal {
  readonly provider: ProviderMaker;
  send<T>(request: () => Promise<T>): Promise<T>;
}

/**
 * Retries a refused request with fresh credentials if a file of the AWS tools has changed, and
 * keeps them if the retry succeeds. The library reads each file only once, and a changed file may
 * be half written.
 */
async function renewingCredentials(make: ProviderMaker): Promise<Renewal> {
  let settings = {};
  const sourceOf = (version: string) => ({
    version,
    provide: make({ ...settings, ignoreCache: true }),
  });
  const first = await versionOfFiles();
  let kept = sourceOf(first);
  let current = kept;
  return {
    provider(given: object) {
      settings = given;
      current = kept = sourceOf(first);
      const provide: ReturnType<ProviderMaker> = (options) => current.provide(options);
      // Through this property, the library drops credentials that a server has refused.
      return Object.defineProperty(provide, "invalidate", {
        get: (): unknown => Reflect.get(current.provide, "invalidate"),
      });
    },
    async send(request) {
      const used = current;
      try {
        return await request();
      } catch (error) {
        const { httpStatusCode: status = 0, attempts = 1 } = (error as S3Failure).$metadata ?? {};
        // An earlier attempt may have had an effect, which the caller must learn.
        if (!refusals.includes(status) || attempts > 1) {
          throw error;
        }
        const version = await versionOfFiles();
        const other = version === used.version ? kept : sourceOf(version);
        if (other.version === used.version) {
          throw error;
        }
        current = other;
        try {
          const result = await request();
          kept = other;
          return result;
        } catch (second) {
          throw (second as Error).name === "CredentialsProviderError" ? error : second;
        } finally {
          current = kept;
        }
      }
    },
  };
}

/** Returns a text that changes with the files of the AWS tools. */
async function versionOfFiles(): Promise<string> {
  const { AWS_SHARED_CREDENTIALS_FILE: credentials, AWS_CONFIG_FILE: config } = process.env;
  const paths = [credentials || "~/.aws/credentials", config || "~/.aws/config"];
  const versionOf = async (path: string) => {
    const { ino, ctimeMs, size } = await stat(
      path.startsWith("~/") ? join(homedir(), path.slice(2)) : path,
    );
    return [ino, ctimeMs, size].join();
  };
  return String(await Promise.all(paths.map((it) => versionOf(it).catch(() => ""))));
}

/**
 * Returns a strategy that repeats requests through an outage. The library's own strategies count
 * only attempts, so they would either end too early or wait long for a misspelled address.
 */
function outageRetries(
  onOutage: (line: string) => void,
): NonNullable<S3ClientConfig["retryStrategy"]> {
  let hasAnswered = false;
  let isAnnounced = false;
  const tokenOf = (retries: number, startedMs: number) => ({
    startedMs,
    getRetryCount: () => retries,
    getRetryDelay: () =>
      Math.min(pauseMs.first * 2 ** (retries - 1), pauseMs.max) * (1 - Math.random() / 2),
  });
  return {
    acquireInitialRetryToken: () => Promise.resolve(tokenOf(0, performance.now())),
    refreshRetryTokenForRetry(token, { errorType, error }) {
      const { startedMs } = token as ReturnType<typeof tokenOf>;
      const attempts = token.getRetryCount() + 1;
      const leftMs = hasAnswered ? startedMs + outageMs - performance.now() : 0;
      const isTemporary = errorType === "TRANSIENT" || errorType === "THROTTLING";
      if (
        !isTemporary ||
        faultOf(error)?.isPermanent === true ||
        (attempts >= attemptsMin && leftMs <= 0)
      ) {
        // The library throws the error of the last attempt instead.
        return Promise.reject(new Error("no further attempt"));
      }
      if (attempts === attemptsMin && !isAnnounced) {
        isAnnounced = true;
        onOutage(
          `${s3CauseOf(error).split("\n")[0]}; trying again for ${Math.ceil(leftMs / 1000)} s`,
        );
      }
      return Promise.resolve(tokenOf(attempts, startedMs));
    },
    recordSuccess() {
      hasAnswered = true;
      isAnnounced = false;
    },
  };
}

/** An error of the library. */
export interface S3Failure extends NodeJS.ErrnoException {
  readonly $metadata?: { readonly httpStatusCode?: number; readonly attempts?: number };
  /** The body of an answer that is not one of S3. */
  readonly $responseBodyText?: string;
}

/** Returns the cause of an error of the library, with advice if there is any. */
export function s3CauseOf(error: unknown): string {
  const { name, message, code, $metadata } = error as S3Failure;
  const [line = ""] = (message || (code ?? name)).split("\n");
  const status = $metadata?.httpStatusCode ?? 0;
  if (name === "CredentialsProviderError") {
    return `${line}. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE`;
  }
  if (code === "ERR_INVALID_URL" || line.startsWith("Custom endpoint")) {
    return "the address of the S3 server is invalid. Set AWS_ENDPOINT_URL like https://host:port";
  }
  const fault = faultOf(error);
  if (fault !== null) {
    const cause = fault.isPermanent ? fault.cause : `${fault.cause}: ${line}`;
    const isIgnored = process.env["AWS_CA_BUNDLE"] && fault.advice.includes(caSetting);
    const advice = `${fault.advice}${isIgnored ? " AWS_CA_BUNDLE has no effect here." : ""}`;
    return `the S3 server cannot be reached (${cause}).\n${advice}`;
  }
  // The answer to a request for a size has no body, and so no reason.
  if (line === "UnknownError" && refusals.includes(status)) {
    return `the S3 server refuses the request (status ${status}). The credentials may be wrong or expired`;
  }
  if (status >= 300) {
    const advice = name === "AuthorizationHeaderMalformed" ? ". Check AWS_REGION" : "";
    return `${line} (${name}, status ${status})${advice}`;
  }
  return code === undefined && name !== "TimeoutError"
    ? line
    : `the S3 server cannot be reached (${line})`;
}

function faultOf(error: unknown): ConnectionFault | null {
  const { env } = process;
  const url = env["AWS_ENDPOINT_URL_S3"] || env["AWS_ENDPOINT_URL"] || "https://";
  const { $metadata, $responseBodyText: body = "" } = (error ?? {}) as S3Failure;
  return connectionFault($metadata?.httpStatusCode === 400 ? body : error, { url, caSetting });
}
