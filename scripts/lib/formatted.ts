import { format } from "oxfmt";

/** Returns generated JSON or YAML as `npm run format` would write it to this path. */
export async function formatted(path: string, text: string): Promise<string> {
  const { code, errors } = await format(path, text, { printWidth: 100 });
  if (errors.length > 0) {
    throw new Error(`${path} cannot be formatted: ${errors[0]?.message}`);
  }
  return code;
}
