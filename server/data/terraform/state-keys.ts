import { Buffer } from "node:buffer";
import { ServiceError } from "../../base/api/errors.ts";

/** The keys of a state. Its name is their tag, so they are always on one shard. */
export interface StateKeys {
  readonly name: string;
  readonly state: Uint8Array;
  readonly lock: Uint8Array;
}

/** Returns the keys of a state. Throws if the name cannot be a tag. */
export function stateKeysOf(name: string): StateKeys {
  if (name === "" || /[{}]/.test(name)) {
    throw new ServiceError("bad_key", "the name of a state must not be empty or contain { or }");
  }
  return {
    name,
    state: Buffer.from(`terraform/{${name}}/state`),
    lock: Buffer.from(`terraform/{${name}}/lock`),
  };
}

/** Returns the key of a version. Every grant that covers the state's key also covers this one. */
export function versionKey({ state }: StateKeys, version: number): Uint8Array {
  return Buffer.concat([state, Buffer.from(`/versions/${String(version).padStart(10, "0")}`)]);
}

/** Returns the version that a key below the state's key holds, or null if it holds none. */
export function versionOfKey({ state }: StateKeys, key: Uint8Array): number | null {
  const rest = Buffer.from(key.subarray(state.length)).toString();
  const [, digits] = /^\/versions\/(\d{10})$/.exec(rest) ?? [];
  return digits === undefined ? null : Number(digits);
}

/** Returns the state for which a name such as `NAME/lock` or `unlock/NAME` stands, or null. */
export function lockAddressOf({ name }: StateKeys) {
  const { of, word } =
    (
      /^(?<of>.+)\/(?<word>lock|unlock)$/s.exec(name) ??
      /^(?<word>lock|unlock)\/(?<of>.+)$/s.exec(name)
    )?.groups ?? {};
  return of === undefined ? null : { keys: stateKeysOf(of), isUnlock: word === "unlock" };
}

/** Returns the name that the lock address of `NAME/state`, `state/NAME` or `NAME/` usually has. */
export function siblingOf({ name }: StateKeys): StateKeys | null {
  const other = name.replace(/\/(state)?$|^states?\//, "");
  return other === name || other === "" ? null : stateKeysOf(other);
}
