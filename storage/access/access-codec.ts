import * as field from "../codec/fields.ts";
import { Field } from "../codec/fields.ts";
import {
  type ByteReader,
  type ByteWriter,
  CodecError,
  decodeWith,
  encodeWith,
  expectVersion,
} from "../codec/wire-codec.ts";
import {
  type AccessAuthor,
  type AccessChange,
  type AccessOutcome,
  accessRefusals,
  type Grant,
  type LoginRule,
  permissions,
  type AccessRole,
  type Token,
  type User,
  type UserLimit,
  type UserSettings,
} from "./access.ts";

/* Encoding of users and roles, in commands and in the state of the meta shard. */

const version = 1;

const { list, nullable, refuse, text, uint } = field;

/** Bytes that are read as a copy, so that the state does not keep the whole log entry in memory. */
const copied = field.checked(field.bytes, (view): Uint8Array => new Uint8Array(view));

const hashBytes = 32;
const hash = field.checked(copied, (bytes) =>
  bytes.length === hashBytes
    ? bytes
    : refuse("malformed", `a hash has ${hashBytes} bytes, not ${bytes.length}`),
);

/** Permissions, as a number with one bit for each. */
const permissionBits = new Field<Grant["permissions"]>(
  (writer, granted) => {
    const bits = permissions.map((each, bit) => (granted.includes(each) ? 2 ** bit : 0));
    writer.varuint(bits.reduce((sum, bit) => sum + bit, 0));
  },
  (reader) => {
    const bits = reader.varuint();
    return bits < 2 ** permissions.length
      ? permissions.filter((_each, bit) => (bits >> bit) % 2 === 1)
      : refuse("unsupported_version", `unknown permissions ${bits}`);
  },
);

const grants = list(field.struct<Grant>({ prefix: copied, permissions: permissionBits }));
const token = field.struct<Token>({ id: uint, hash, createdAtMs: uint, expiresAtMs: nullable });

const claims = list(field.struct({ name: text, value: text }));

/** A user without its login rules and its limit. */
export const userField: Field<User> = field.struct({
  name: text,
  roles: list(text),
  tokens: list(token),
});

const storedSettings = field.struct({
  logins: list(field.struct<LoginRule>({ id: uint, issuer: text, claims })),
  limit: field.optional(field.struct<UserLimit>({ operations: nullable, bytes: nullable })),
});

/** The login rules and the limit of a user. */
export const settingsField: Field<UserSettings> = new Field<UserSettings>(
  (writer, { logins = [], limit = null }) => storedSettings.write(writer, { logins, limit }),
  (reader) => {
    const { logins, limit } = storedSettings.read(reader);
    return { ...(logins.length > 0 && { logins }), ...(limit !== null && { limit }) };
  },
);

/** A user with its login rules and its limit. */
export const wholeUserField: Field<User> = new Field<User>(
  (writer, user) => {
    userField.write(writer, user);
    settingsField.write(writer, user);
  },
  (reader) => ({ ...userField.read(reader), ...settingsField.read(reader) }),
);

/** A role. */
export const roleField: Field<AccessRole> = field.struct({ name: text, grants });

/** A change of users or roles. */
export const accessChangeField: Field<AccessChange> = field.union<AccessChange>("change of users", {
  put_user: { code: 1, fields: { name: text, roles: list(text) } },
  delete_user: { code: 2, fields: { name: text } },
  create_token: { code: 3, fields: { user: text, hash, expiresAtMs: nullable } },
  delete_token: { code: 4, fields: { user: text, id: uint } },
  put_role: { code: 5, fields: { name: text, grants } },
  delete_role: { code: 6, fields: { name: text } },
  add_login: { code: 7, fields: { user: text, issuer: text, claims } },
  delete_login: { code: 8, fields: { user: text, id: uint } },
  set_limit: { code: 9, fields: { user: text, operations: nullable, bytes: nullable } },
});

const authorCode = { user: 1, open: 2, bootstrap: 3, node: 4 } as const satisfies Record<
  AccessAuthor["kind"],
  number
>;

/** Writes the client that asks for a change. */
export function writeAuthor(writer: ByteWriter, author: AccessAuthor): void {
  writer.u8(authorCode[author.kind]);
  if (author.kind === "user") {
    writer.string(author.name);
  }
}

/** Reads the client that asks for a change. */
export function readAuthor(reader: ByteReader): AccessAuthor {
  const code = reader.u8();
  if (code === authorCode.user) {
    return { kind: "user", name: reader.string() };
  }
  const kind = (["open", "bootstrap", "node"] as const).find((each) => authorCode[each] === code);
  if (kind === undefined) {
    throw new CodecError("unsupported_version", `unknown author of a change ${code}`);
  }
  return { kind };
}

const refusalField = field.oneOf("reason for a refusal", accessRefusals, "unsupported_version");

/** The result of a change. */
export const accessOutcomeField: Field<AccessOutcome> = new Field<AccessOutcome>(
  (writer, outcome) => {
    writer.u8(version);
    writer.varuint(outcome.epoch);
    writer.bool(outcome.type === "changed");
    if (outcome.type === "changed") {
      writer.bool(outcome.created);
      return nullable.write(writer, outcome.tokenId);
    }
    refusalField.write(writer, outcome.code);
    writer.string(outcome.reason);
  },
  (reader) => {
    expectVersion(reader, version, "the result of a change of users");
    const epoch = reader.varuint();
    return reader.bool()
      ? { type: "changed", epoch, created: reader.bool(), tokenId: nullable.read(reader) }
      : { type: "refused", epoch, code: refusalField.read(reader), reason: reader.string() };
  },
);

/** Encodes the result of a change. */
export function encodeAccessOutcome(outcome: AccessOutcome): Uint8Array {
  return encodeWith(accessOutcomeField.write, outcome);
}

/** Decodes the result of a change. Throws CodecError if `bytes` are not a result. */
export function decodeAccessOutcome(bytes: Uint8Array): AccessOutcome {
  return decodeWith(accessOutcomeField.read, bytes);
}
