import { DirectoryTarget } from "./directory-target.ts";
import { BackupError } from "./failure.ts";
import type { Target } from "./target.ts";

/**
 * Returns the target for a path or for `s3://bucket/path`. It neither reads nor creates anything,
 * and needs no closing. The S3 library is loaded only for a target that needs it. `onOutage`
 * receives a line for people when the target begins to wait for its server.
 */
export async function openTarget(text: string, onOutage?: (line: string) => void): Promise<Target> {
  const address = parseTarget(text);
  if (address === null) {
    return new DirectoryTarget(text);
  }
  const { createS3Client } = await import("./s3-client.ts");
  const { S3Target } = await import("./s3-target.ts");
  return new S3Target(await createS3Client(onOutage), address.bucket, address.prefix);
}

/** Returns the parts of an S3 address, or null for a directory. Throws if the text is neither. */
export function parseTarget(
  text: string,
): { readonly bucket: string; readonly prefix: string } | null {
  const isAddress = /^\s*([a-z][a-z0-9+.-]+:\/|s3:)/i.test(text);
  if (!isAddress && text.trim() !== "" && text !== "-") {
    return null;
  }
  // These messages do not repeat the text, which may have a password in it.
  const [, bucket, path = ""] = /^s3:\/\/([\w.-]+)(?:\/(.*))?$/i.exec(text) ?? [];
  if (bucket === undefined) {
    throw new BackupError("target", "the target must be a directory or s3://bucket/path");
  }
  const folders = path.split("/").filter((each) => each !== "");
  if (folders.some((each) => each === "." || each === "..")) {
    throw new BackupError("target", "the path in a bucket must not have . or .. as a folder");
  }
  return { bucket, prefix: folders.map((each) => `${each}/`).join("") };
}
