import { Field, refuse } from "./fields.ts";

/**
 * Common content types. Each is encoded as one byte: its index in this list plus 1. The byte 0
 * means that the content type follows as text. The codes are part of the format, so add new content
 * types only at the end. The bytes 252 to 255 mark a remaining time to live, a put that keeps a
 * delay, a job state and a large value.
 */
const common = [
  "",
  "application/octet-stream",
  "application/json",
  "text/plain",
  "text/plain; charset=utf-8",
  "text/plain;charset=UTF-8",
  "application/x-www-form-urlencoded",
  "application/json; charset=utf-8",
  "text/html",
  "text/html; charset=utf-8",
  "application/xml",
  "application/yaml",
  "application/x-ndjson",
  "application/cbor",
  "application/msgpack",
  "application/protobuf",
  "image/png",
  "image/jpeg",
] as const;

const codes: ReadonlyMap<string, number> = new Map(common.map((type, index) => [type, index + 1]));

/** One byte for a common content type. For any other, 0 and the text. */
export const contentTypeField: Field<string> = new Field(
  (writer, type) => {
    const code = codes.get(type);
    writer.u8(code ?? 0);
    if (code === undefined) {
      writer.string(type);
    }
  },
  (reader) => {
    const code = reader.u8();
    return code === 0
      ? reader.string()
      : (common[code - 1] ?? refuse("malformed", `unknown content type ${code}`));
  },
);
