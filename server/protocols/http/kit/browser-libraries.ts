/**
 * The files of other packages that a node sends to browsers. These packages are only development
 * dependencies: the build copies the listed files to dist/libraries, and leaves out the rest.
 */
export const browserLibraries = {
  // It has the files of Swagger UI. So has swagger-ui-dist, but a dependency of that package
  // reports each installation to a third party.
  "@fastify/swagger-ui": ["static/swagger-ui-bundle.js", "static/swagger-ui.css"],
  "lit-html": ["lit-html.js", "directive.js", "directive-helpers.js", "directives/repeat.js"],
  uplot: ["dist/uPlot.esm.js", "dist/uPlot.min.css"],
} as const;

type Libraries = typeof browserLibraries;

const folder = import.meta.url.endsWith(".ts") ? "node_modules" : "libraries";

/** Returns the place of a listed file, both in a clone and in the compiled program. */
export function libraryFile<Name extends keyof Libraries>(
  name: Name,
  file: Libraries[Name][number],
): URL {
  return new URL(`../../../../${folder}/${name}/${file}`, import.meta.url);
}
