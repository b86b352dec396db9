/** Variables that the command and the clients read, or set for the programs that they run. */
export const clientVariables: readonly string[] = `ENDPOINTS OUTPUT TIMEOUT CONTEXT CONTEXTS TOKEN
  CA CERT KEY COMMAND LOCK LOCK_TOKEN LOCK_RUNS JOB JOB64 LAUNCHER_PID`
  .split(/\s+/)
  .map((end) => `FLOTILLA_${end}`);

/** Variables of the compose file, the scripts and the tests. */
const ofTools =
  /^FLOTILLA_(IMAGE|HTTP_PORT_\d+|ETCD_PORT|ENGINE_STATE|TEST_\w+|DRILL_SECONDS|(TTL|UNDO)_KEYS)$/;

/** Kubernetes sets these for each service. It also sets NAME_PORT, to a value like tcp://… */
const ofServices = /_(SERVICE_(HOST|PORT(_\w+)?)|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)$/;

/** Returns a warning for each `FLOTILLA_` variable that nothing reads. */
export function unknownVariables(env: NodeJS.ProcessEnv, settings: readonly string[]): string[] {
  const known = [...settings, ...clientVariables];
  return Object.entries(env)
    .filter(([name, value]) => name.startsWith("FLOTILLA_") && value && !known.includes(name))
    .filter(([name]) => !ofTools.test(name) && !ofServices.test(name))
    .filter(([name, value = ""]) => !(name.endsWith("_PORT") && /^(tcp|udp|sctp):/.test(value)))
    .map(([name]) => {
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

/** Returns the Levenshtein distance of two strings. Keeps only one row of the matrix at a time. */
function editDistance(a: string, b: string): number {
  let above = Array.from({ length: b.length + 1 }, (_, at) => at);
  for (let i = 1; i <= a.length; i++) {
    const row = [i];
    for (let j = 1; j <= b.length; j++) {
      const replaced = (above[j - 1] ?? 0) + (a[i - 1] === b[j - 1] ? 0 : 1);
      row.push(Math.min(replaced, (above[j] ?? 0) + 1, (row[j - 1] ?? 0) + 1));
    }
    above = row;
  }
  return above[b.length] ?? 0;
}
