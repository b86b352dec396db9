import { assert } from "../../cluster/assert.ts";
import { Revision } from "../../cluster/types.ts";
import {
  type ByteReader,
  type ByteWriter,
  CodecError,
  type CodecErrorCode,
  expectVersion,
  readList,
  writeList,
} from "./wire-codec.ts";

/**
 * The binary form of a type. A form that is built from the parts in this file is declared once, so
 * its reader and its writer cannot disagree.
 */
export class Field<T> {
  readonly write: (writer: ByteWriter, value: T) => void;
  /** Throws CodecError if the bytes are not such a value. */
  readonly read: (reader: ByteReader) => T;

  constructor(write: Field<T>["write"], read: Field<T>["read"]) {
    this.write = write;
    this.read = read;
  }
}

/** A field for each property of an object. Their order is part of the format. */
export type Fields<T> = { readonly [Name in keyof T]-?: Field<T[Name]> };

/** A safe integer >= 0. */
export const uint: Field<number> = new Field(
  (writer, value) => writer.varuint(value),
  (reader) => reader.varuint(),
);

/** One byte, 0 or 1. */
export const bool: Field<boolean> = new Field(
  (writer, value) => writer.bool(value),
  (reader) => reader.bool(),
);

/** Bytes after their length. Reading returns a view of the input. */
export const bytes: Field<Uint8Array> = new Field(
  (writer, value) => writer.bytes(value),
  (reader) => reader.bytes(),
);

/** UTF-8 after its length. */
export const text: Field<string> = new Field(
  (writer, value) => writer.string(value),
  (reader) => reader.string(),
);

/** A revision, written like any integer. */
export const revision: Field<Revision> = new Field(uint.write, (from) => Revision(from.varuint()));

/** Highest revision to which a command may raise a shard. Later changes need the rest. */
export const floorMax: number = 2 ** 53 - 2 ** 48;

/** A revision above which a shard continues. */
export const floor: Field<Revision> = new Field(uint.write, (reader) => {
  const value = reader.varuint();
  return value <= floorMax ? Revision(value) : refuse("malformed", "a revision is too high");
});

/** An integer or null: 0 for null, otherwise the integer + 1. */
export const nullable: Field<number | null> = new Field<number | null>(
  (writer, value) => writer.varuint(value === null ? 0 : value + 1),
  (reader) => {
    const value = reader.varuint();
    return value === 0 ? null : value - 1;
  },
);

/** Returns a field that takes no bytes and is read as null, for a form that lacks a property. */
export function absent<T>(): Field<T | null> {
  return new Field<T | null>(
    () => {},
    () => null,
  );
}

/** Returns a field that takes no bytes, because the code of the form implies its value. */
export function implied<T>(value: T): Field<T> {
  return new Field(
    () => {},
    () => value,
  );
}

/** Returns a field that is written like `field`. `check` converts what was read, or throws. */
export function checked<Wide, T extends Wide>(
  field: Field<Wide>,
  check: (value: Wide) => T,
): Field<T> {
  return new Field<T>(field.write, (reader) => check(field.read(reader)));
}

/** Returns the field for a value or null: a byte that says which it is, then the value. */
export function optional<T>({ write, read }: Field<T>): Field<T | null> {
  return new Field<T | null>(
    (writer, value) => {
      writer.bool(value !== null);
      if (value !== null) {
        write(writer, value);
      }
    },
    (reader) => (reader.bool() ? read(reader) : null),
  );
}

/** Returns the field for a list whose elements have at least one byte each. */
export function list<T>({ write, read }: Field<T>): Field<readonly T[]> {
  return new Field(
    (writer, elements) => writeList(writer, elements, write),
    (reader) => readList(reader, read),
  );
}

/** Returns the field for one of `values`: its position, as one byte. So only append to `values`. */
export function oneOf<T>(
  what: string,
  values: readonly T[],
  unknown: CodecErrorCode = "malformed",
): Field<T> {
  return new Field(
    (writer, value) => writer.u8(values.indexOf(value)),
    (reader) => values[reader.u8()] ?? refuse(unknown, `unknown ${what}`),
  );
}

/** Returns a field that begins with the version of its format. */
export function versioned<T>(what: string, version: number, field: Field<T>): Field<T> {
  return new Field(
    (writer, value) => {
      writer.u8(version);
      field.write(writer, value);
    },
    (reader) => {
      expectVersion(reader, version, what);
      return field.read(reader);
    },
  );
}

/** Returns the field for an object: its properties in the order of `fields`. */
export function struct<T>(fields: Fields<T>): Field<T> {
  return structOf(fields, null) as Field<T>;
}

/** The binary form of one member of a union. */
export interface Form<T> {
  /** The byte that precedes the fields. It is part of the format, so never reuse one. */
  readonly code: number;
  /** The properties besides `type`, or one field for the whole object. */
  readonly fields: Fields<Omit<T, "type">> | Field<T>;
  /** A second form, with its own code. It is written only for values that need it. */
  readonly later?: Form<T> & { readonly isNeeded: (value: T) => boolean };
}

/** A form for each member of a union. */
export type Forms<T extends Typed> = {
  readonly [Type in T["type"]]: Form<Extract<T, { type: Type }>>;
};

/** Returns the field for a union of objects that differ in `type`: a code, then the fields. */
export function union<T extends Typed>(
  what: string,
  forms: Forms<T>,
  unknown: CodecErrorCode = "unsupported_version",
): Field<T> {
  const readers: (Field<unknown>["read"] | undefined)[] = [];
  const writerOf = (type: string, { code, fields, later }: Form<unknown>): Field<T>["write"] => {
    const { write, read } = fields instanceof Field ? fields : structOf(fields, type);
    assert(readers[code] === undefined, `two forms of a ${what} have the code ${code}`);
    readers[code] = read;
    const writeLater = later && writerOf(type, later);
    return (writer, value) => {
      if (writeLater !== undefined && later?.isNeeded(value) === true) {
        return writeLater(writer, value);
      }
      writer.u8(code);
      write(writer, value);
    };
  };
  const entries = Object.entries(forms as Readonly<Record<string, Form<unknown>>>);
  const writers = new Map(entries.map(([type, form]) => [type, writerOf(type, form)]));
  return new Field(
    (writer, value) => {
      const write = writers.get(value.type);
      assert(write !== undefined, "a type has no binary form");
      write(writer, value);
    },
    (reader) => {
      const code = reader.u8();
      const read = readers[code] ?? refuse(unknown, `unknown ${what} ${code}`);
      return read(reader) as T;
    },
  );
}

/** Throws a CodecError. */
export function refuse(code: CodecErrorCode, detail: string): never {
  throw new CodecError(code, detail);
}

interface Typed {
  readonly type: string;
}

/** The types of `struct` and `union` have checked the fields against the properties. */
function structOf(fields: object, type: string | null): Field<unknown> {
  const entries = Object.entries(fields as Readonly<Record<string, Field<unknown>>>);
  const parts = entries.map(([name, { write, read }]) => ({ name, write, read }));
  return new Field<unknown>(
    (writer, value) => {
      for (const { name, write } of parts) {
        write(writer, (value as Readonly<Record<string, unknown>>)[name]);
      }
    },
    (reader) => {
      const value: Record<string, unknown> = type === null ? {} : { type };
      for (const { name, read } of parts) {
        value[name] = read(reader);
      }
      return value;
    },
  );
}
