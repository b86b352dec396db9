import { NotDoneError } from "../../base/errors.ts";

/**
 * Returns a program's text for a header, or throws. An HTTP library would refuse the text with an
 * error that looks like a failure of the network. The error omits the text, which may be secret.
 */
export function headerText(what: string, text: string): string {
  const at = String(text).search(/[^\t\x20-\x7e\x80-\xff]/);
  if (at < 0) {
    return text;
  }
  const code = String(text).codePointAt(at) ?? 0;
  const name = `U+${code.toString(16).toUpperCase().padStart(4, "0")}`;
  const found = code === 0x0a || code === 0x0d ? "a line end" : `the character ${name}`;
  const message = `${what} has ${found} at position ${at + 1}, which an HTTP header cannot carry; nothing was sent`;
  throw new NotDoneError({
    code: "bad_request",
    message,
    status: 400,
    problem: { retryable: false },
  });
}
