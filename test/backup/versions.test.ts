import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { readKeyFile } from "../../storage/backup/files/encryption.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import type { BackupRecord } from "../../storage/backup/records/records.ts";
import { recordsOf } from "./sample.ts";

/** Backups of a real cluster. Never write them again: every later release must open these bytes. */
const folder = fileURLToPath(new URL("version-1", import.meta.url));

const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString();

function lineOf(record: BackupRecord): string {
  switch (record.type) {
    case "begin":
      return `cluster ${record.clusterId} at revision ${record.revision}`;
    case "key":
      return `key ${text(record.key)}=${text(record.value)} ${record.contentType} ${record.ttlMs}`;
    case "group":
      return `group ${text(record.name)} ${record.ttlMs}`;
    case "role":
      return `role ${record.role.name} with ${record.role.grants.length} grant`;
    case "user":
      return `user ${record.user.name} as ${record.user.roles.join()} with ${record.user.tokens.length} token`;
    default:
      return record.type;
  }
}

for (const name of ["plain", "encrypted"]) {
  test(`the ${name} backup of format version 1 opens whole`, async () => {
    const key = name === "plain" ? undefined : await readKeyFile(`${folder}/sample.key`);
    const records = await recordsOf(await openTarget(`${folder}/${name}`), key);
    assert.deepEqual(records.map(lineOf).sort(), [
      "access",
      "answer",
      "cluster 5bac58ad5c7605b0ce106243fde353ee at revision 4",
      "end",
      "group {web}a 3600000",
      "key greeting=hello text/plain null",
      "key session=Ada application/x-own 3600000",
      "role app with 1 grant",
      "user shop as app with 1 token",
    ]);
  });
}
