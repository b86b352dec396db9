import type { Api } from "./api.ts";
import type { PodIdentity } from "./kubernetes.ts";

/** Everything outside the process that the hooks of a pod use. Tests replace it. */
export interface World {
  readonly identity: PodIdentity;
  /** The grace period of a deletion that names none. */
  readonly graceMs: number;
  readonly kubernetes: Api;
  /** The node in the same pod. */
  readonly node: Api;
  /** Resolves to true if the DNS says that the name of this pod no longer leads to it. */
  isNameGone(): Promise<boolean>;
  /** Returns the time of day in milliseconds. */
  now(): number;
  /** Waits for a second. */
  pause(): Promise<void>;
  log(line: string): void;
}

interface Readiness {
  readonly checks: readonly { name: string; ok: boolean; required: boolean }[];
}

/** Waits for a number of seconds. */
export async function pauses(world: World, count: number): Promise<void> {
  for (let left = count; left > 0; left -= 1) {
    await world.pause();
  }
}

/**
 * Returns the names of the checks because of which the node is not ready: `directory` while it
 * checks its data, and `answer` if it gives none.
 */
export async function failuresOf({ node }: World): Promise<readonly string[]> {
  try {
    const { body } = await node("GET", "/readyz?verbose");
    const { checks } = JSON.parse(body) as Readiness;
    return checks.filter(({ ok, required }) => required && !ok).map(({ name }) => name);
  } catch {
    return ["answer"];
  }
}
