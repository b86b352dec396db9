import { type FeatureLevel, predates } from "../../cluster/feature-level.ts";
import {
  type AccessCommand,
  type AccessOutcome,
  type AccessState,
  accessTotalsAt,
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
import { Members } from "../access/members.ts";
import { bool, Field, list, struct, text, uint, versioned } from "../codec/fields.ts";
import { AccessNames } from "./access-names.ts";
import { changeAccess, withoutUsers, withRestored } from "./access-rules.ts";
import { withMembers } from "./access-summary.ts";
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
 * The users and roles in the meta shard. Each user and each role has a row. The head is a row with
 * the epoch and the answers to the latest changes. It also has all names, until the first change
 * with `many_tenants` moves them to `AccessNames`.
 */
export class AccessTable {
  readonly #rows: StateStore;
  readonly #level: () => FeatureLevel;
  #state: AccessState = openAccess;
  #hasNamesInHead = false;
  /** The answers to the latest changes, oldest first, with the ids of their commands. */
  #answers: readonly { id: string; outcome: AccessOutcome }[] = [];

  constructor(rows: StateStore, level: () => FeatureLevel) {
    this.#level = level;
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
        : withMembers(
            { ...openAccess, epoch: head.epoch, isOn: head.isOn },
            {
              users: this.#named(stateTable.users, head.users, readUser),
              roles: this.#named(stateTable.roles, head.roles, roleRowField.read),
            },
          );
    this.#hasNamesInHead = head !== null && head.users.length + head.roles.length > 0;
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
    const result = changeAccess(before, command, accessTotalsAt(this.#level()));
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
    const state = withRestored(replaces ? withoutUsers(this.#state) : this.#state, restored);
    this.#replace(state, true);
  }

  /** Raises the epoch without any other change. */
  raiseEpoch(by: number): void {
    this.#replace({ ...this.#state, epoch: this.#state.epoch + by });
  }

  /** Without `isReordered`, at most one user or role may be new. */
  #replace(state: AccessState, isReordered = false): void {
    const before = this.#state;
    const isOld = predates(this.#level(), "many_tenants");
    const listed = isOld ? "none" : isReordered || this.#hasNamesInHead ? "all" : "new";
    this.#state = state;
    this.#write(stateTable.users, [before.users, state.users], writeUser, listed);
    this.#write(stateTable.roles, [before.roles, state.roles], roleRowField.write, listed);
    const users = isOld ? state.users.keys() : [];
    const roles = isOld ? state.roles.keys() : [];
    this.#hasNamesInHead = users.length + roles.length > 0;
    const head = { ...state, users, roles, answers: this.#answers };
    this.#rows.write(stateTable.access, soleRow, headField.write, head);
  }

  /** Stores the differences of `next`. `listed` chooses the names to add to `AccessNames`. */
  #write<T extends User | AccessRole>(
    table: number,
    [before, next]: readonly [Members<T>, Members<T>],
    write: (writer: ByteWriter, value: T) => void,
    listed: "none" | "new" | "all",
  ): void {
    const added = next.notIn(before);
    const gone = before
      .notIn(next)
      .map(({ name }) => name)
      .filter((name) => !next.has(name));
    added.forEach((value) => this.#rows.write(table, keyOf(value.name), write, value));
    gone.forEach((name) => this.#rows.delete(this.#rows.find(table, keyOf(name))));
    if (listed !== "none") {
      const fresh = added.map(({ name }) => name).filter((name) => !before.has(name));
      const names = listed === "all" ? next.keys() : fresh;
      new AccessNames(this.#rows, table).change(gone, names, this.#state.epoch);
    }
  }

  #named<T extends User | AccessRole>(
    table: number,
    inHead: readonly string[],
    read: (reader: ByteReader) => T,
  ): Members<T> {
    const names = [...inHead, ...new AccessNames(this.#rows, table).all()];
    return Members.of(names.flatMap((name) => this.#read(table, keyOf(name), read) ?? []));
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
