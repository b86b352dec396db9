import { messageOf } from "../../../cluster/errors.ts";
import { spellingOf, type Spelling } from "../../base/json-spelling.ts";
import { UsageError } from "./input.ts";

/**
 * Returns the JSON of a file as it is written. The result of `JSON.parse` would have rounded large
 * numbers, and kept only the last of two members with the same name.
 */
export function parseJson(text: string, file: string): Spelling {
  try {
    JSON.parse(text);
  } catch (error) {
    // The message may quote the file, which may have tokens.
    const cause = messageOf(error).replace(/(^|, )(\.\.\.)?".*/s, "");
    throw new UsageError(`${file} is not valid JSON: ${cause}`);
  }
  const root = spellingOf(text);
  const parts = [root];
  for (const { members, named } of parts) {
    for (const [name, each] of members) {
      if (named.get(name) !== each) {
        throw new UsageError(`${file}: "${name}" is given twice`);
      }
      parts.push(each);
    }
  }
  return root;
}
