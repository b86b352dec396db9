/** The files that state the version, each with a pattern that finds it. */
const places: readonly (readonly [path: string, pattern: RegExp])[] = [
  ["package.json", /^ {2}"version": "(.*)"/m],
  ["package-lock.json", /^ {2}"version": "(.*)"/m],
  ["client/python/pyproject.toml", /^version = "(.*)"/m],
  ["deploy/helm/flotilla/Chart.yaml", /^version: "?([^"\s]*)/m],
  ["deploy/helm/flotilla/Chart.yaml", /^appVersion: "?([^"\s]*)/m],
];

/**
 * Returns the version of all parts. Throws if they differ. `read` returns the text of a file of the
 * repository.
 */
export function commonVersion(read: (path: string) => string): string {
  const versions = places.map(([path, pattern]) => pattern.exec(read(path))?.[1] ?? "no version");
  const [first = ""] = versions;
  // npm, Python and Helm spell the versions of previews differently.
  if (!/^\d+\.\d+\.\d+$/.test(first) || versions.some((version) => version !== first)) {
    const lines = places.map(([path], at) => `\n  ${path}: ${versions[at]}`);
    throw new Error(`All parts must have the same version of three numbers:${lines.join("")}`);
  }
  return first;
}
