/** Reads the files with tokens, passwords, certificates and private keys. */
import { readFileSync, statSync } from "node:fs";
import { decodeText } from "../../../cluster/text-file.ts";
import { currentToken } from "../../connection/token-file.ts";
import { checkedPath } from "../base/descriptors.ts";
import { reasonOf, UsageError } from "../base/input.ts";
import { note } from "../base/output.ts";
import { FileError } from "../base/text-file.ts";

/** Returns a token, or a function that returns the current one of `@file`. */
export function tokenOf(token: string | undefined): string | (() => string) | undefined {
  if (token?.startsWith("@") !== true) {
    if (token !== undefined && !isToken(token.trim())) {
      throw new UsageError("the token has spaces or other characters that no token has");
    }
    return token;
  }
  const path = token.slice(1);
  const first = readToken(path);
  if (first === "") {
    note(`flotilla: the token file ${path} is empty`);
  }
  // A pipe can be read only once.
  return statSync(path).isFile() ? currentToken(first, () => readToken(path)) : first;
}

function readToken(path: string): string {
  // An empty file is no error: `token create > file` empties it before the first token exists.
  return readLine(path, "token", isToken);
}

/** Returns the password in a file, without the spaces and empty lines around it. */
export function readPassword(path: string): string {
  const password = readLine(path, "password", () => true);
  if (password === "") {
    throw new FileError(path, 1, "the file has no password");
  }
  return password;
}

/** Returns the only line of a file that is not blank, or an empty text. */
function readLine(path: string, what: string, isValid: (line: string) => boolean): string {
  const lines = readText(path)
    .split(/\r\n?|\n/)
    .map((line) => line.trim());
  const first = lines.findIndex((line) => line !== "");
  const bad = lines.findIndex((line, at) => line !== "" && (at > first || !isValid(line)));
  if (bad !== -1) {
    throw new FileError(path, bad + 1, `the file must contain one ${what} and nothing else`);
  }
  return lines[first] ?? "";
}

function isToken(text: string): boolean {
  return /^[\x21-\x7e]*$/.test(text);
}

/** Returns the text of a PEM file. Node.js would ignore an authority that it cannot read. */
export function readPem(
  path: string | undefined,
  kind: "certificate" | "private key",
): string | undefined {
  if (path === undefined) {
    return undefined;
  }
  const pem = readText(path);
  const { X509Certificate, createPrivateKey } = process.getBuiltinModule("node:crypto");
  try {
    const read = (text: string): unknown =>
      kind === "certificate" ? new X509Certificate(text) : createPrivateKey(text);
    read(pem);
    // OpenSSL goes on after the line that ends a certificate.
    const parts = kind === "certificate" ? pem.split(/(?<=END CERTIFICATE-----\r?\n)/) : [];
    parts.filter((part) => part.includes("BEGIN CERTIFICATE")).forEach(read);
  } catch {
    throw new UsageError(
      kind === "private key" && pem.includes("ENCRYPTED")
        ? `${path} has a password; write a copy without one: openssl pkey -in FILE`
        : `${path} is not a ${kind} in the PEM format`,
    );
  }
  return pem;
}

/** Returns the text of a small file. */
export function readText(path: string): string {
  let bytes: Buffer;
  try {
    bytes = readFileSync(checkedPath(path));
  } catch (cause) {
    throw new Error(`${path} cannot be read: ${reasonOf(cause)}`, { cause });
  }
  return decodeText(bytes, path);
}
