import { rename, writeFile } from "node:fs/promises";
import { join, resolve } from "node:path";

interface Settings {
  readonly nodeId: string;
  readonly runtimeDir: string | null;
  readonly nodeTokenFile: string | null;
}

/** The content of ID.json in `--runtime-dir`, with which a program beside a node can ask it. */
export interface ContactFile {
  readonly id: string;
  readonly url: string;
  readonly tokenFile: string;
}

/** Returns the settings with a file for the node's token, if `--runtime-dir` needs one. */
export function withTokenFile<All extends Settings>(config: All): All {
  const { runtimeDir, nodeId, nodeTokenFile } = config;
  return runtimeDir === null || nodeTokenFile !== null
    ? config
    : { ...config, nodeTokenFile: join(runtimeDir, `${nodeId}.token`) };
}

/** Writes the contact of a node that listens at `url`, if it has a `--runtime-dir`. */
export async function writeContact(config: Settings, url: string): Promise<void> {
  const { runtimeDir, nodeId: id, nodeTokenFile } = config;
  if (runtimeDir !== null && nodeTokenFile !== null) {
    const contact: ContactFile = { id, url, tokenFile: resolve(nodeTokenFile) };
    const path = join(runtimeDir, `${id}.json`);
    await writeFile(`${path}.new`, `${JSON.stringify(contact)}\n`);
    await rename(`${path}.new`, path);
  }
}
