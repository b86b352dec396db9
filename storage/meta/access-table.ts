import {
  type AccessCommand,
  type AccessOutcome,
  type AccessState,
  hasSettings,
  openAccess,
  type AccessRole,
  type User,
} from "../access/access.ts";
import {
  readAccessOutcome,
  roleField,
  userField,
  wholeUserField,
  writeAccessOutcome,
} from "../access/access-codec.ts";
import { changeAccess, withoutUsers, withRestored } from "./access-rules.ts";
import type { RestoredAccess } from "../commands/restore-commands.ts";
import {
  ByteReader,
  CodecError,
  expectVersion,
  readList,
  writeList,
  type ByteWriter,
} from "../codec/wire-codec.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";

const version = 1;
/** Version of the row of a user with login rules or a limit. */
const settingsVersion = 2;
/** Number of changes whose answers are kept. A node repeats a command for a few seconds at most. */
const answersMax = 32;

/** The answers to the latest changes, oldest first, by the ids of their commands. */
type Answers = ReadonlyMap<string, AccessOutcome>;

/**
 * The users and roles in the meta shard. Each user and each role has a row. One row has the epoch,
 * all names and the answers to the latest changes.
 */
export class AccessTable {
  readonly #rows: StateStore;
  #state: AccessState = openAccess;
  #answers: Answers = new Map();

  constructor(rows: StateStore) {
    this.#rows = rows;
    this.reload();
  }

  /** Every change creates a new state. */
  get state(): AccessState {
    return this.#state;
  }

  /** Reads all rows again. Call it when a snapshot has replaced the state. */
  reload(): void {
    const head = this.#read(stateTable.access, soleRow, readVersioned(readHead));
    this.#state =
      head === null
        ? openAccess
        : {
            epoch: head.epoch,
            isOn: head.isOn,
            users: this.#named(stateTable.users, head.users, readUser),
            roles: this.#named(stateTable.roles, head.roles, readVersioned(roleField.read)),
          };
    this.#answers = head?.answers ?? new Map();
  }

  /**
   * Makes a change if the rules allow it; see `changeAccess`. If the change was already made,
   * returns the same answer again.
   */
  apply(command: AccessCommand): AccessOutcome {
    const { id } = command;
    const earlier = this.#answers.get(id);
    if (earlier !== undefined) {
      return earlier;
    }
    const before = this.#state;
    const result = changeAccess(before, command);
    if (result.type === "refused") {
      return { ...result, epoch: before.epoch };
    }
    const { state, created, tokenId } = result;
    const outcome = { type: "changed", epoch: state.epoch, created, tokenId } as const;
    if (state !== before) {
      this.#answers = new Map([...this.#answers, [id, outcome] as const].slice(-answersMax));
      this.#replace(state);
    }
    return outcome;
  }

  /** Adds the users and roles of a backup; see `withRestored`. With `replaces`, all others go. */
  restore(restored: RestoredAccess, replaces = false): void {
    this.#replace(withRestored(replaces ? withoutUsers(this.#state) : this.#state, restored));
  }

  /** Raises the epoch without any other change. */
  raiseEpoch(by: number): void {
    this.#replace({ ...this.#state, epoch: this.#state.epoch + by });
  }

  #replace(state: AccessState): void {
    const before = this.#state;
    this.#state = state;
    this.#write(stateTable.users, before.users, state.users, writeUser);
    this.#write(stateTable.roles, before.roles, state.roles, writeVersioned(roleField.write));
    const head = { ...state, answers: this.#answers };
    this.#rows.write(stateTable.access, soleRow, writeHead, head);
  }

  /** Writes and deletes the rows in which `next` differs from `before`. */
  #write<T extends User | AccessRole>(
    table: number,
    before: ReadonlyMap<string, T>,
    next: ReadonlyMap<string, T>,
    write: (writer: ByteWriter, value: T) => void,
  ): void {
    if (next === before) {
      return;
    }
    for (const [name, value] of next) {
      if (before.get(name) !== value) {
        this.#rows.write(table, keyOf(name), write, value);
      }
    }
    for (const name of before.keys()) {
      if (!next.has(name)) {
        this.#rows.delete(this.#rows.find(table, keyOf(name)));
      }
    }
  }

  #named<T>(
    table: number,
    names: readonly string[],
    read: (reader: ByteReader) => T,
  ): ReadonlyMap<string, T> {
    return new Map(
      names.flatMap((name) => {
        const value = this.#read(table, keyOf(name), read);
        return value === null ? [] : [[name, value] as const];
      }),
    );
  }

  #read<T>(table: number, key: Uint8Array, read: (reader: ByteReader) => T): T | null {
    const body = this.#rows.get(table, key);
    return body === null ? null : read(new ByteReader(body));
  }
}

function keyOf(name: string): Uint8Array {
  return Buffer.from(name);
}

function writeVersioned<T>(write: (writer: ByteWriter, value: T) => void) {
  return (writer: ByteWriter, value: T): void => {
    writer.u8(version);
    write(writer, value);
  };
}

function readVersioned<T>(read: (reader: ByteReader) => T) {
  return (reader: ByteReader): T => {
    expectVersion(reader, version, "a row of users or roles");
    return read(reader);
  };
}

function writeUser(writer: ByteWriter, user: User): void {
  writer.u8(hasSettings(user) ? settingsVersion : version);
  (hasSettings(user) ? wholeUserField : userField).write(writer, user);
}

function readUser(reader: ByteReader): User {
  const found = reader.u8();
  if (found !== version && found !== settingsVersion) {
    throw new CodecError("unsupported_version", `the row of a user has the version ${found}`);
  }
  return (found === settingsVersion ? wholeUserField : userField).read(reader);
}

function writeHead(
  writer: ByteWriter,
  { epoch, isOn, users, roles, answers }: AccessState & { readonly answers: Answers },
): void {
  writer.u8(version);
  writer.varuint(epoch);
  writer.bool(isOn);
  writeList(writer, [...users.keys()], (to, name) => to.string(name));
  writeList(writer, [...roles.keys()], (to, name) => to.string(name));
  writeList(writer, [...answers], (to, [id, outcome]) => {
    to.string(id);
    writeAccessOutcome(to, outcome);
  });
}

function readHead(reader: ByteReader) {
  return {
    epoch: reader.varuint(),
    isOn: reader.bool(),
    users: readList(reader, (from) => from.string()),
    roles: readList(reader, (from) => from.string()),
    // Early builds wrote no answers.
    answers: new Map(
      reader.remaining === 0
        ? []
        : readList(reader, (from) => [from.string(), readAccessOutcome(from)] as const),
    ),
  };
}
