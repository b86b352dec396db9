import { randomBytes } from "node:crypto";
import { lstat, readFile, rm, writeFile } from "node:fs/promises";
import { messageOf } from "../../../cluster/errors.ts";
import type { NodeId } from "../../../cluster/types.ts";
import { hashOf } from "./access-control.ts";

const prefix = "flt_node.";
const questions = /^GET \/v1\/(cluster|nodes\/can-stop|jobs\/\d+)$/;

/**
 * The token of `--node-token-file`. With it, a program beside the node can ask whether nodes can
 * stop, and drain or remove this one. Only this process accepts it, and for nothing else.
 */
export class NodeToken {
  readonly #hash: string;
  readonly #changes: readonly string[];

  private constructor(hash: string, id: NodeId) {
    const path = `/v1/nodes/${id}`;
    this.#hash = hash;
    this.#changes = [`POST ${path}/drain`, `POST ${path}/undrain`, `DELETE ${path}`];
  }

  /** Writes a new token to a file that only its owner can read. Replaces only such a token. */
  static async write(path: string, id: NodeId): Promise<NodeToken> {
    const token = `${prefix}${randomBytes(32).toString("base64url")}`;
    try {
      const isFile = (await lstat(path).catch(() => null))?.isFile() === true;
      const present = isFile ? await readFile(path, "utf8") : null;
      if (present !== null && present !== "" && !present.startsWith(prefix)) {
        throw new Error(`${path} contains something else: choose a new file`);
      }
      if (present !== null) {
        // An existing file would keep its mode.
        await rm(path);
      }
      await writeFile(path, `${token}\n`, { flag: "wx", mode: 0o600 });
    } catch (cause) {
      throw new Error(`the token cannot be written: ${messageOf(cause)}`, { cause });
    }
    return new NodeToken(hashOf(token), id);
  }

  /** Returns whether `token` is this token, and allows the request. */
  allows(token: string, method: string, path: string): boolean {
    const request = `${method} ${path}`;
    const isAllowed = questions.test(request) || this.#changes.includes(request);
    return isAllowed && hashOf(token) === this.#hash;
  }
}
