/** Variables that the command and the clients read, or set for the programs that they run. */
export const clientVariables: readonly string[] = `ENDPOINTS OUTPUT TIMEOUT CONTEXT CONTEXTS TOKEN
  CA CERT KEY COMMAND LOCK LOCK_TOKEN LOCK_RUNS JOB JOB64 ATTEMPT RETRY_FILE`
  .split(/\s+/)
  .map((end) => `FLOTILLA_${end}`);

/** Variables of the compose file, the scripts and the tests. */
const ofTools =
  /^FLOTILLA_(IMAGE|HTTP_PORT_\d+|(ETCD|PROMETHEUS)_PORT|ENGINE_STATE|TEST_\w+|DRILL_SECONDS|SWITCHOVER_SEED|(TTL|UNDO)_KEYS)$/;

/** Kubernetes sets these for each service. It also sets NAME_PORT, to a value like tcp://… */
const ofServices = /_(SERVICE_(HOST|PORT(_\w+)?)|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)$/;

/** Returns whether Kubernetes has set a variable, which may even have the name of a setting. */
export function isOfService(name: string, value: string): boolean {
  return ofServices.test(name) || (name.endsWith("_PORT") && /^(tcp|udp|sctp):/.test(value));
}

/** Returns the names that have a value and that belong to no known program. */
function strangers(env: NodeJS.ProcessEnv, settings: readonly string[]): readonly string[] {
  return Object.entries(env)
    .filter(([name, value]) => /^f/i.test(name) && value && !isOfService(name, value))
    .map(([name]) => name)
    .filter((name) => ![...settings, ...clientVariables].includes(name) && !ofTools.test(name));
}

/** Names that other programs use for a setting whose default would do harm. */
const synonyms: Readonly<Record<string, RegExp>> = {
  FLOTILLA_ENDPOINTS: /^FLOTILLA_(URLS?|ADDRS?|ADDRESS(ES)?|HOSTS?)$/,
  FLOTILLA_BACKUP_KEY_FILE: /^FLOTILLA_(KEY_FILE|(BACKUP_)?ENCRYPTION_KEY(_FILE)?)$/,
};

/**
 * Returns a refusal for each near miss or synonym of one of a program's `settings`. Ignoring it
 * would leave that setting at its default. If the setting is given, the name may be the user's own.
 *
 * @param isGiven whether something other than its variable gives a setting
 */
export function misspelledVariables(
  env: NodeJS.ProcessEnv,
  settings: readonly string[],
  isGiven: (setting: string) => boolean,
): readonly string[] {
  const isSet = (name: string, value = env[name]): boolean => !!value && !isOfService(name, value);
  return strangers(env, settings).flatMap((name) => {
    const [near] = settings
      .filter((each) => slipsBetween(name, each) <= slipsMaxOf(each))
      .sort((a, b) => slipsBetween(name, a) - slipsBetween(name, b));
    const meant = near ?? settings.find((each) => synonyms[each]?.test(name));
    return meant === undefined || isGiven(meant) || isSet(meant)
      ? []
      : `${name} is not a setting; did you mean ${meant}? Rename or unset it`;
  });
}

/** Case, separators, a plural and an ending such as _FILE count as no slip. */
function slipsBetween(name: string, known: string): number {
  return Math.min(...[lettersOf, stemOf].map((form) => editDistance(form(name), form(known))));
}

/** Allows a slip for every five letters after the prefix, and one from four letters on. */
function slipsMaxOf(known: string): number {
  const length = stemOf(known).length - "FLOTILLA".length;
  return length < 4 ? 0 : Math.max(1, Math.floor(length / 5));
}

function lettersOf(name: string): string {
  return name.toUpperCase().replace(/[-_.]/g, "");
}

function stemOf(name: string): string {
  return lettersOf(name).replace(/S?(FILE|PATH|DIR|MS)?$/, "");
}

/** Returns a warning for each `FLOTILLA_` variable that nothing reads. */
export function unknownVariables(env: NodeJS.ProcessEnv, settings: readonly string[]): string[] {
  const known = [...settings, ...clientVariables];
  return strangers(env, settings)
    .filter((name) => name.startsWith("FLOTILLA_"))
    .map((name) => {
      const meant = nearestVariable(name, known);
      const hint = meant === null ? "--help lists all settings" : `did you mean ${meant}?`;
      return `${name} is not a setting, and has no effect; ${hint}`;
    });
}

/** Returns the variable that a name probably means. The name may also be written like a flag. */
export function nearestVariable(name: string, known: readonly string[]): string | null {
  // The common prefix would make all short names seem close to each other.
  const bare = (text: string): string =>
    text
      .toUpperCase()
      .replace(/[-. ]/g, "_")
      .replace(/^_*(FLOTILLA_)?/, "");
  const ends = known.map(bare);
  const end = nearest(bare(name), ends);
  return end === null ? nearest(name, known, 2) : (known[ends.indexOf(end)] ?? null);
}

/** Returns the known name that a mistyped one is closest to, or null if none is close. */
export function nearest(
  typed: string,
  known: readonly string[],
  distanceMax = Math.max(2, typed.length / 3),
): string | null {
  const [closest] = known
    .map((name) => ({ name, distance: editDistance(typed, name) }))
    .sort((a, b) => a.distance - b.distance);
  return closest !== undefined && closest.distance <= distanceMax ? closest.name : null;
}

/** Returns the Levenshtein distance of two strings, in which a swap of neighbours counts once. */
function editDistance(a: string, b: string): number {
  let before: readonly number[] = [];
  let above = Array.from({ length: b.length + 1 }, (_, at) => at);
  for (let i = 1; i <= a.length; i++) {
    const row = [i];
    for (let j = 1; j <= b.length; j++) {
      const replaced = (above[j - 1] ?? 0) + (a[i - 1] === b[j - 1] ? 0 : 1);
      const isSwap = a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1];
      const swapped = isSwap ? (before[j - 2] ?? 0) + 1 : Infinity;
      row.push(Math.min(replaced, swapped, (above[j] ?? 0) + 1, (row[j - 1] ?? 0) + 1));
    }
    before = above;
    above = row;
  }
  return above[b.length] ?? 0;
}
