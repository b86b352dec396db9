import { BackupError } from "./backup-error.ts";
import { DirectoryTarget } from "./directory-target.ts";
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

/** Signs that a text is not meant as the name of a folder, and what to do. */
const mistakes: readonly (readonly [sign: RegExp, what: string])[] = [
  [/[\p{Cc}\u200b\u2060\ufeff]/u, "has a line end or another invisible character"],
  [
    /^\s*\\?["'`‘’“”„«»]|["'`‘’“”«»]\s*$/,
    "has quotes. Remove them: `docker --env-file` and some other tools keep them",
  ],
  [/^\s|\s$/, "begins or ends with a space"],
  [/\s#/, "has a comment. Put it on a line of its own"],
  [
    /\$[{(A-Z_]|(^|\/)\$[a-z]|%[A-Z_]{3,}%|\{\{|<[\w -]+>/,
    "has a variable or a placeholder that nothing has replaced",
  ],
  [
    /^(TARGET|SOURCE|FOLDER|DIRECTORY)$/,
    "is a placeholder. Write a directory such as ./backups/monday, or s3://bucket/path",
  ],
  [/^~/, "begins with ~, which only a shell replaces. Write the whole path"],
  [/^(-|(export )?[A-Z_]*=)/, "begins with an option or with the name of a setting"],
  [/^(null|nil|undefined|true|false|yes|no|on|off)$/i, "is a value such as `off`, not a place"],
  [/^s3:\/\/.*[?*]/i, "has ? or *, but it takes no options and no patterns"],
  [/.\bs3:\/|(?<!^s3):\/\//i, "has an address in it, after other text"],
  [
    /^(s3[;.]?[/\\]{2}|[^/]*\.(amazonaws|googleapis|backblazeb2|cloudflarestorage|digitaloceanspaces|wasabisys)\.com(\/|$))/i,
    "looks like an address. Write s3://bucket/path, and give the server in AWS_ENDPOINT_URL",
  ],
  // A colon in a time of day, or after the letter of a drive, belongs to a path.
  [
    /^(?!s3:\/\/|[a-z]:[/\\]|[^/:]*\d\d:\d\d(?!\d))[^/]*:/i,
    "looks like the address of another machine. Mount that, or write s3://bucket/path. For a folder of this name, begin with ./",
  ],
];

/**
 * Returns why a target is probably mistyped, as the end of a sentence about it, or null. No backup
 * is written to such a target. The sentence does not repeat the text, which may have a password.
 */
export function mistakeIn(text: string): string | null {
  if (process.platform !== "win32" && /^([a-z]:[/\\]|\\\\)/i.test(text)) {
    return "is a path of Windows";
  }
  return mistakes.find(([sign]) => sign.test(text))?.[1] ?? null;
}
