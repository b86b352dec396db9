import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { browserLibraries } from "../../server/protocols/http/kit/browser-libraries.ts";
import { checkInstallScripts, type LockFile } from "./install-scripts.ts";
import { run } from "./programs.ts";
import type { Release } from "./release.ts";

interface Component {
  readonly "bom-ref": string;
  readonly name: string;
  readonly properties?: readonly { readonly name: string }[];
}

/** The part of a CycloneDX document that this file changes. */
interface Bill {
  readonly metadata: { readonly component: Component };
  readonly components: readonly Component[];
  readonly dependencies: readonly { readonly ref: string; readonly dependsOn: readonly string[] }[];
}

/** Installs the locked dependencies in the clone, and checks their install scripts. */
export async function installDependencies({ source }: Release): Promise<void> {
  const lock = await readFile(join(source, "package-lock.json"), "utf8");
  checkInstallScripts(JSON.parse(lock) as LockFile);
  await run(source, "npm", "ci", "--include=dev", "--include=optional", "--ignore-scripts");
}

/**
 * Writes the locked dependencies of the server, the libraries whose files it contains, and the
 * Node.js that clones and the Debian package run.
 */
export async function writeDependencyList({ source, out, version }: Release): Promise<void> {
  const options = ["--sbom-format=cyclonedx", "--sbom-type=application", "--package-lock-only"];
  const all = JSON.parse(await run(source, "npm", "sbom", ...options, "--include=dev")) as Bill;
  const text = `${JSON.stringify(shippedPart(all), null, 2)}\n`;
  await writeFile(join(out, `flotilla-${version}.cdx.json`), text);
}

/**
 * Returns the list without the packages that only a clone has. `npm sbom --omit=dev` cannot do
 * this: it also omits the packages that both the server and a development tool need.
 */
function shippedPart(all: Bill): Bill {
  const components = all.components.flatMap((component) => {
    const { name, properties = [] } = component;
    const others = properties.filter((each) => each.name !== "cdx:npm:package:development");
    const isCopied = name === "node" || Object.hasOwn(browserLibraries, name);
    const isShipped = isCopied || others.length === properties.length;
    return isShipped ? [{ ...component, properties: others }] : [];
  });
  const refs = new Set([all.metadata.component, ...components].map((each) => each["bom-ref"]));
  const dependencies = all.dependencies
    .filter(({ ref }) => refs.has(ref))
    .map(({ ref, dependsOn }) => ({ ref, dependsOn: dependsOn.filter((each) => refs.has(each)) }));
  return { ...all, components, dependencies };
}
