import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test } from "node:test";
import { decodeStream, decodeText } from "../../client/cli/base/text-file.ts";

const text = `{"key":"größe"}\r\n\r\n${"€ 😀 \ufeff \ufffd\n".repeat(20)}`;
const littleEndian = (each: string) => Buffer.from(each, "utf16le");
const encodings = {
  "UTF-8": (each: string) => Buffer.from(each),
  "UTF-16LE": littleEndian,
  "UTF-16BE": (each: string) => littleEndian(each).swap16(),
};

async function streamed(bytes: Buffer, size: number): Promise<string> {
  const chunks = Array.from({ length: Math.ceil(bytes.length / size) }, (_, at) =>
    bytes.subarray(at * size, (at + 1) * size),
  );
  let all = "";
  for await (const piece of decodeStream(Readable.from(chunks), "a.txt")) {
    all += piece;
  }
  return all;
}

for (const [name, encode] of Object.entries(encodings)) {
  test(`${name} is read with and without a byte order mark, in chunks of any size`, async () => {
    for (const bytes of [encode(text), encode(`\ufeff${text}`)]) {
      assert.equal(decodeText(bytes, "a.txt"), text.replaceAll("\r\n", "\n"));
      for (const size of [1, 2, 3, 5, 67, 1000]) {
        assert.equal(await streamed(bytes, size), text);
      }
    }
  });
}

test("bytes that are not text are refused with the file and the line", async () => {
  const bad = [
    Buffer.concat([Buffer.from(text), Buffer.from("caf\xe9\nmore\n", "latin1")]),
    Buffer.from(`${text}€`).subarray(0, -1),
    littleEndian(`${text}\ud800 alone\nmore\n`),
    littleEndian(`${text}cut`).subarray(0, -1),
  ];
  const message = /^a\.txt, line 23: the text is not valid UTF-/;
  for (const bytes of bad) {
    assert.throws(() => decodeText(bytes, "a.txt"), { message });
    await assert.rejects(streamed(bytes, 7), { message });
  }
});
