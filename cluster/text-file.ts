/** Decodes the files of users: UTF-8, or UTF-16 with a byte order mark, as PowerShell writes it. */

/** A file is not text. The message names the file. */
export class NotTextError extends Error {
  constructor(name: string, cause: string) {
    super(`${name}: ${cause}. Save it as text in UTF-8`);
  }
}

/** Returns the encoding of a file with these first bytes. A pipe may give only half of the mark. */
export function encodingOf([first, second]: Uint8Array): string {
  const isMark = first !== undefined && first >= 0xfe && (second ?? first ^ 1) === (first ^ 1);
  return isMark ? (first === 0xff ? "utf-16le" : "utf-16be") : "utf-8";
}

/** Returns a function that decodes the pieces of a file. Bad bytes throw: none becomes U+FFFD. */
export function fileDecoder(name: string): (bytes: Uint8Array, isLast: boolean) => string {
  let decoder: InstanceType<typeof TextDecoder> | undefined;
  return (bytes, isLast) => {
    let text: string;
    try {
      decoder ??= new TextDecoder(encodingOf(bytes), { fatal: true });
      text = decoder.decode(bytes, { stream: !isLast });
    } catch (error) {
      throw new NotTextError(name, (error as Error).message);
    }
    // UTF-16 without its mark is often valid UTF-8, and so are the zeros that a crash leaves.
    if (text.includes("\0")) {
      throw new NotTextError(name, "The file has zero bytes");
    }
    return text;
  };
}

/** Returns the text of a whole file. `name` is for error messages. */
export function decodeText(bytes: Uint8Array, name: string): string {
  return fileDecoder(name)(bytes, true);
}
