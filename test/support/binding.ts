import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";

/** Returns the versions of LevelDB's binding that Node.js loads for the package in a folder. */
export function bindingOf(folder: string): Record<string, string> {
  const versions: Record<string, string> = {};
  let importer = join(folder, "package.json");
  for (const name of ["level", "classic-level", "abstract-level"]) {
    importer = createRequire(importer).resolve(name);
    versions[name] = JSON.parse(
      readFileSync(join(dirname(importer), "package.json"), "utf8"),
    ).version;
  }
  return versions;
}
