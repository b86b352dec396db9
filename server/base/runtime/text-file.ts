import { readFile } from "node:fs/promises";
import { fileKindOf } from "../../../cluster/diagnosis/file-kind.ts";

/**
 * Returns the text of a file that an operator has written, in UTF-8 or, with a byte order mark, in
 * UTF-16. Rejects a known kind of binary file with a message that names the kind.
 */
export async function readText(path: string): Promise<string> {
  return decodeText(await readFile(path), path);
}

/** Does the same as `readText` for the bytes of a file that has been read. */
export function decodeText(bytes: Buffer, path: string): string {
  const kind = fileKindOf(bytes, path);
  if (kind !== null) {
    throw new Error(`${path} is ${kind.name}. ${kind.advice}`);
  }
  const encoding = { fffe: "utf-16le", feff: "utf-16be" }[bytes.toString("hex", 0, 2)];
  return new TextDecoder(encoding).decode(bytes);
}
