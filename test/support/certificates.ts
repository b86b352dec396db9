import { join } from "node:path";
import type { TestContext } from "node:test";
import { writeCertificates } from "../../scripts/lib/certificate-folders.ts";
import { temporaryDirectory } from "./temporary.ts";

/** Certificates of a test, in the folders that `npm run certs` writes. */
export interface TestCertificates {
  readonly folder: string;
  /** File with the certificate of the authority, for clients. */
  readonly ca: string;
  /** Replaces the certificates of all nodes. */
  renew(): Promise<void>;
}

/** Issues certificates for nodes. They are removed at the end of the test. */
export async function newCertificates(
  context: TestContext,
  nodes: readonly string[] = ["n1", "n2", "n3"],
  processes = 1,
): Promise<TestCertificates> {
  const folder = await temporaryDirectory(context);
  const renew = async () => {
    await writeCertificates({ out: folder, nodes, processes, names: [], cluster: "test", days: 1 });
  };
  await renew();
  return { folder, ca: join(folder, "ca.crt"), renew };
}
