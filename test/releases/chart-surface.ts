import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { parse } from "yaml";
import { type Schema, typeOf } from "./http-surface.ts";
import { add, type Surface } from "./surface.ts";

interface ChartSchema extends Schema {
  definitions?: Record<string, ChartSchema>;
  pattern?: string;
  not?: { enum: number[] };
  propertyNames?: ChartSchema;
  additionalProperties?: ChartSchema | boolean;
}

/** Adds the values of the Helm chart in `folder`, with what its schema allows for each. */
export async function addChart(surface: Surface, folder: string): Promise<void> {
  const read = (name: string): Promise<string> => readFile(join(folder, name), "utf8");
  const root = JSON.parse(await read("values.schema.json")) as ChartSchema;
  const walk = (path: string, given: ChartSchema, preset: unknown, isRequired: boolean): void => {
    const schema = root.definitions?.[given.$ref?.split("/").at(-1) ?? ""] ?? given;
    // A user may leave out a value that has a default.
    const absent = isRequired && preset === undefined ? [] : ["absent"];
    add(surface, "chart request", path, ...allowedBy(schema), ...absent);
    for (const [name, each] of Object.entries(schema.properties ?? {})) {
      walk(`${path}.${name}`, each, Object(preset)[name], schema.required?.includes(name) === true);
    }
    if (schema.items !== undefined) {
      walk(`${path}[]`, schema.items, undefined, true);
    }
    const { additionalProperties: others = true, propertyNames = {} } = schema;
    if (schema.type === "object" && others !== false) {
      walk(`${path}.*`, others === true ? {} : others, undefined, false);
      walk(`${path}(names)`, { type: "string", ...propertyNames }, undefined, true);
    }
  };
  walk("values", root, parse(await read("values.yaml")), true);
}

/** A pattern counts as a word, so only the same pattern or any string covers it. */
function allowedBy(schema: ChartSchema): string[] {
  const { anyOf, pattern, not, minimum, maximum } = schema;
  if (anyOf !== undefined) {
    return anyOf.flatMap(allowedBy);
  }
  if (not !== undefined && minimum !== undefined && maximum !== undefined) {
    const holes = not.enum.toSorted((a, b) => a - b);
    const starts = [minimum, ...holes.map((hole) => hole + 1)];
    return starts.map((start, at) => `${start}..${(holes[at] ?? maximum + 1) - 1}`);
  }
  return pattern === undefined ? typeOf(schema) : [`"/${pattern}/"`];
}
