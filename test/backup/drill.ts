// The shared parts of the long proofs of continuous backup.
import { randomInt } from "node:crypto";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import type { Flotilla } from "../../client/index.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { credentials, startSeaweed } from "./seaweed.ts";

export const target = "s3://backups/flotilla";
export const accounts = Array.from({ length: 20 }, (_, at) => `account/${at}`);

/** Starts SeaweedFS with a bucket, and returns the variables that lead to it. */
export async function startBucket(context: TestContext, folder: string, host = "127.0.0.1") {
  const endpoint = `http://${host}:${await startSeaweed(context, host)}`;
  const { accessKey: accessKeyId, secretKey: secretAccessKey } = credentials;
  const access = { accessKeyId, secretAccessKey };
  const s3 = new S3Client({
    endpoint,
    region: "us-east-1",
    forcePathStyle: true,
    credentials: access,
  });
  await eventually("a bucket", limits.jobMs, () =>
    s3.send(new CreateBucketCommand({ Bucket: "backups" })),
  );
  return {
    AWS_ENDPOINT_URL: endpoint,
    AWS_ACCESS_KEY_ID: accessKeyId,
    AWS_SECRET_ACCESS_KEY: secretAccessKey,
    AWS_EC2_METADATA_DISABLED: "true",
    AWS_CONFIG_FILE: join(folder, "config"),
    AWS_SHARED_CREDENTIALS_FILE: join(folder, "credentials"),
  };
}

/** Moves 1 between two accounts, and writes a receipt in the same transaction. */
export function transfer(client: Flotilla, receipt: string) {
  const at = randomInt(accounts.length - 1);
  return client.transaction(async (tx) => {
    for (const [step, key] of accounts.slice(at, at + 2).entries()) {
      tx.put(key, String(Number((await tx.get(key))?.text()) + (step === 0 ? -1 : 1)));
    }
    tx.put(receipt, "");
  });
}

/** Resolves to the sum of all accounts at one moment. */
export async function totalOf(client: Flotilla): Promise<number> {
  const all = await Array.fromAsync(client.list({ prefix: "account/", consistency: "snapshot" }));
  return all.reduce((sum, entry) => sum + Number(entry.text()), 0);
}
