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
  accessOutcomeField,
  roleField,
  userField,
  wholeUserField,
} from "../access/access-codec.ts";
import { bool, Field, list, struct, text, uint, versioned } from "../codec/fields.ts";
import { changeAccess, withoutUsers, withRestored } from "./access-rules.ts";
import type { RestoredAccess } from "../commands/restore-commands.ts";
import { ByteReader, CodecError, type ByteWriter } from "../codec/wire-codec.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";

const version = 1;
/** Version of the row of a user with login rules or a limit. */
const settingsVersion = 2;
/** Number of changes whose answers are kept. A node repeats a command for a few seconds at most. */
const answersMax = 32;

/**
 * The users and roles in the meta shard. Each user and each role has a row. One row has the epoch,
 * all names and the answers to the latest changes.
 */
export class AccessTable {
  readonly #rows: StateStore;
  #state: AccessState = openAccess;
  /** The answers to the latest changes, oldest first, with the ids of their commands. */
  #answers: readonly { id: string; outcome: AccessOutcome }[] = [];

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
    const head = this.#read(stateTable.access, soleRow, headField.read);
    this.#state =
      head === null
        ? openAccess
        : {
            epoch: head.epoch,
            isOn: head.isOn,
            users: this.#named(stateTable.users, head.users, readUser),
            roles: this.#named(stateTable.roles, head.roles, roleRowField.read),
          };
    this.#answers = head?.answers ?? [];
  }

  /**
   * Makes a change if the rules allow it; see `changeAccess`. If the change was already made,
   * returns the same answer again.
   */
  apply(command: AccessCommand): AccessOutcome {
    const { id } = command;
    const earlier = this.#answers.find((answer) => answer.id === id);
    if (earlier !== undefined) {
      return earlier.outcome;
    }
    const before = this.#state;
    const result = changeAccess(before, command);
    if (result.type === "refused") {
      return { ...result, epoch: before.epoch };
    }
    const { state, created, tokenId } = result;
    const outcome = { type: "changed", epoch: state.epoch, created, tokenId } as const;
    if (state !== before) {
      this.#answers = [...this.#answers, { id, outcome }].slice(-answersMax);
      this.#replace(state);
    }
    return outcome;
  }

  /** Adds the users and roles of a backup; see `withRestored`. `replaces` deletes all others. */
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
    this.#write(stateTable.roles, before.roles, state.roles, roleRowField.write);
    const names = { users: [...state.users.keys()], roles: [...state.roles.keys()] };
    const head = { ...state, ...names, answers: this.#answers };
    this.#rows.write(stateTable.access, soleRow, headField.write, head);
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

const what = "a row of users or roles";
const roleRowField = versioned(what, version, roleField);

const answersField = list(struct({ id: text, outcome: accessOutcomeField }));

const headField = versioned(
  what,
  version,
  struct({
    epoch: uint,
    isOn: bool,
    users: list(text),
    roles: list(text),
    // Early builds wrote no answers.
    answers: new Field(answersField.write, (reader) =>
      reader.remaining === 0 ? [] : answersField.read(reader),
    ),
  }),
);
