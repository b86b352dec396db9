/** The packages whose install scripts are known, with all that these scripts do. */
export const knownInstallScripts: Readonly<Record<string, string>> = {
  "classic-level": "compiles LevelDB if the package has no binary for this system",
  esbuild:
    "checks its binary, and takes it from the npm registry if it is missing; only in a clone",
  node: "installs the binary of Node.js from the npm registry; only in a clone",
  protobufjs: "warns about the version range of the package that depends on it",
};

/** The part of a package-lock.json that tells which packages have an install script. */
export interface LockFile {
  readonly packages: Readonly<
    Record<string, { readonly name?: string; readonly hasInstallScript?: boolean }>
  >;
}

/** Returns the names of the installed packages that have an install script. */
export function packagesWithInstallScript({ packages }: LockFile): readonly string[] {
  const names = Object.entries(packages)
    .filter(([path, { hasInstallScript }]) => path !== "" && hasInstallScript === true)
    .map(([path, { name }]) => name ?? path.replace(/^.*node_modules\//, ""));
  return [...new Set(names)].sort();
}

/** Throws if a package has an install script that is not known to be harmless. */
export function checkInstallScripts(lock: LockFile): void {
  const unknown = packagesWithInstallScript(lock).filter(
    (name) => !Object.hasOwn(knownInstallScripts, name),
  );
  if (unknown.length > 0) {
    throw new Error(
      `Unknown install scripts: ${unknown.join(", ")}. Read them. If they report to nobody, add them to scripts/release/install-scripts.ts`,
    );
  }
}
