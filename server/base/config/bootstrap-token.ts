import { messageOf } from "../../../cluster/errors.ts";
import { hashOf } from "../access/access-control.ts";
import type { Log } from "../runtime/log.ts";
import { readText } from "../runtime/text-file.ts";
import type { Config } from "./config.ts";

const charactersMin = 32;

/**
 * Reads the token of the first administrator from `--bootstrap-token-file` and returns its SHA-256
 * in base64. Resolves to null without that setting. Rejects with a message that never quotes the
 * content of the file.
 */
export async function readBootstrapToken(
  config: Pick<Config, "bootstrapTokenFile" | "recoverAdministrator">,
  log: Log,
): Promise<string | null> {
  const path = config.bootstrapTokenFile;
  if (path === null) {
    return null;
  }
  let text: string;
  try {
    text = await readText(path);
  } catch (cause) {
    const why = messageOf(cause);
    const message = `the token of the first administrator cannot be read from ${path}: ${why}`;
    throw new Error(message, { cause });
  }
  const token = text.trim();
  if (token.length < charactersMin || /\s/.test(token)) {
    throw new Error(
      `${path} must have one token of at least ${charactersMin} characters without spaces: openssl rand -hex 32 > ${path}`,
    );
  }
  if (config.recoverAdministrator) {
    log.warn(
      { path },
      "recovery: the token in this file has all permissions on this node, even if the cluster has administrators",
    );
  }
  return hashOf(token);
}
