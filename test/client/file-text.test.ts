import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test } from "node:test";
import { textOf } from "../../client/cli/formats/file-text.ts";
import { decodeText } from "../../cluster/text-file.ts";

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
  for await (const piece of textOf(Readable.from(chunks), "a.txt")) {
    all += piece;
  }
  return all;
}

for (const [name, encode] of Object.entries(encodings)) {
  test(`${name} with a byte order mark is read in chunks of any size`, async () => {
    const bytes = encode(`\ufeff${text}`);
    assert.equal(decodeText(bytes, "a.txt"), text);
    for (const size of [1, 2, 3, 5, 67, 1000]) {
      assert.equal(await streamed(bytes, size), text);
    }
  });
}

test("bytes that are not text are refused with the name of the file", async () => {
  const bad = [
    Buffer.concat([Buffer.from(text), Buffer.from("caf\xe9\nmore\n", "latin1")]),
    Buffer.from("\xfeorn", "latin1"),
    Buffer.from(`${text}€`).subarray(0, -1),
    littleEndian(text),
    littleEndian(`\ufeff${text}\ud800 alone\nmore\n`),
    littleEndian(`\ufeff${text}cut`).subarray(0, -1),
  ];
  const message = /^a\.txt: .*(not valid|zero bytes).*UTF-8$/;
  for (const bytes of bad) {
    assert.throws(() => decodeText(bytes, "a.txt"), { message });
    await assert.rejects(streamed(bytes, 7), { message });
  }
});
