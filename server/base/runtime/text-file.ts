import { readFile } from "node:fs/promises";
import { decodeText } from "../../../cluster/text-file.ts";

/** Returns the text of a file that an operator has written. */
export async function readText(path: string): Promise<string> {
  return decodeText(await readFile(path), path);
}
