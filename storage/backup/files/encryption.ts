import { createCipheriv, createDecipheriv, createHmac, hkdfSync } from "node:crypto";
import { createReadStream } from "node:fs";
import { encodingOf } from "../../../cluster/text-file.ts";
import { BackupError, causeOf } from "../targets/backup-error.ts";

/** The secret of a key file. */
export interface BackupKey {
  /** 32 random bytes. */
  readonly secret: Uint8Array;
  /** The path of the key file, for messages. */
  readonly source: string;
}

const secretBytes = 32;
const keyFileBytesMax = 1024;
const tagBytes = 16;

/** The name of the only cipher. */
export const cipherName = "aes-256-gcm";

/**
 * Reads a key file, which may be a pipe. It holds 32 bytes: as they are, as hex digits or as
 * base64. Errors never show the content.
 */
export async function readKeyFile(path: string): Promise<BackupKey> {
  const chunks: Buffer[] = [];
  try {
    for await (const chunk of createReadStream(path, { end: keyFileBytesMax })) {
      chunks.push(chunk as Buffer);
    }
  } catch (error) {
    throw new BackupError("key", `the key file ${path} cannot be read: ${causeOf(error)}`, error);
  }
  const content = Buffer.concat(chunks);
  const secret = content.length > keyFileBytesMax ? null : secretOf(content);
  if (secret === null) {
    throw new BackupError(
      "key",
      `the key file ${path} must hold ${secretBytes} random bytes, such as 64 hex digits. ` +
        "`openssl rand -hex 32` prints a new key",
    );
  }
  return { secret, source: path };
}

function secretOf(content: Buffer): Buffer | null {
  const encoding = encodingOf(content);
  const text = new TextDecoder(encoding).decode(content).trim();
  // `xxd -p` and editors wrap long lines.
  const digits = text.replace(/\s/g, "");
  if (/^[0-9a-f]{64}$/i.test(digits)) {
    return Buffer.from(digits, "hex");
  }
  if (/^[\w+/-]{43}=$/.test(text)) {
    return Buffer.from(text, "base64");
  }
  // Text of this size is a password, which is too easy to guess. Random bytes are never text.
  const isText = encoding === "utf-8" && !/[\ufffd\0-\x08]/.test(text);
  return content.length === secretBytes && !isText ? content : null;
}

/** Encrypts and authenticates one backup. Its salt gives each backup keys of its own. */
export class Cipher {
  readonly salt: string;
  readonly #secret: Uint8Array;
  readonly #keys = new Map<string, Buffer>();

  /** `salt` is in hex digits. */
  constructor({ secret }: BackupKey, salt: string) {
    [this.#secret, this.salt] = [secret, salt];
  }

  /** Distinguishes a wrong key from a damaged file. It reveals nothing about the key. */
  get keyCheck(): string {
    return this.#keyFor("key check").toString("hex");
  }

  /** Most ciphers only check a key or a manifest, so each key is derived when it is needed. */
  #keyFor(purpose: "key check" | "blocks" | "manifest"): Buffer {
    const salt = Buffer.from(this.salt, "hex");
    const key =
      this.#keys.get(purpose) ??
      Buffer.from(hkdfSync("sha256", this.#secret, salt, `flotilla backup ${purpose}`, 32));
    this.#keys.set(purpose, key);
    return key;
  }

  /** Encrypts the block with this number. Never use a number twice. */
  encrypt(block: Uint8Array, number: number): Buffer {
    const cipher = createCipheriv(cipherName, this.#keyFor("blocks"), nonceOf(number));
    return Buffer.concat([cipher.update(block), cipher.final(), cipher.getAuthTag()]);
  }

  /** Throws if the block was changed, or has another number. */
  decrypt(block: Uint8Array, number: number): Buffer {
    const options = { authTagLength: tagBytes };
    const cipher = createDecipheriv(cipherName, this.#keyFor("blocks"), nonceOf(number), options);
    cipher.setAuthTag(block.subarray(-tagBytes));
    const plain = cipher.update(block.subarray(0, -tagBytes));
    cipher.final();
    return plain;
  }

  /** Returns the authentication code of a manifest, in hex digits. */
  sign(manifest: Uint8Array): string {
    return createHmac("sha256", this.#keyFor("manifest")).update(manifest).digest("hex");
  }
}

function nonceOf(number: number): Buffer {
  const nonce = Buffer.alloc(12);
  nonce.writeUIntBE(number, 6, 6);
  return nonce;
}
