import { randomBytes } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";
import type { BackupRecord } from "../../../../storage/backup/records/records.ts";
import { uploadIdLength } from "../../../../storage/commands/large-manifest.ts";
import { ServiceError } from "../../../base/api/errors.ts";

/** The records of a request, and the members that tell the client the id of their upload. */
export interface NamedRecords {
  readonly records: readonly BackupRecord[];
  readonly answer: { readonly upload_id?: string };
}

/**
 * Gives the upload of a request a new id, if the client asks for that. A copy of the request may
 * arrive at any time. With the same id, it would open an upload again whose chunks are deleted.
 */
export function withNewUpload(
  records: readonly BackupRecord[],
  headers: IncomingHttpHeaders,
): NamedRecords {
  const wish = headers["flotilla-upload"];
  if (wish === undefined) {
    return { records, answer: {} };
  }
  const [record] = records;
  if (wish !== "new" || records.length !== 1 || record?.type !== "upload") {
    const detail = "Flotilla-Upload must be `new`, and the body must be one record `upload`";
    throw new ServiceError("bad_request", detail);
  }
  const id = randomBytes(uploadIdLength / 2).toString("hex");
  return { records: [{ ...record, large: { ...record.large, id } }], answer: { upload_id: id } };
}
