import * as field from "../../../../storage/codec/fields.ts";
import type { ArchiveMarks } from "../../../base/api/backups.ts";
import { bytesForm, formOf, type PeerCall } from "../../../routing/peer-calls.ts";
import type { ContactReport } from "./target-contact.ts";

/** A node's report on the chain. An age is null if the node knows no such moment. */
export interface ArchiveReport extends ArchiveMarks {
  /** Age of the moment up to which the chain has all changes. */
  readonly storedAgeMs: number | null;
  /** The same for a chain that has been seen to restore its end. */
  readonly pointAgeMs: number | null;
  readonly obstacle: string | null;
  /** Sent only on request. */
  readonly contact?: ContactReport;
}

/** The flags of a request for the report, one byte each. A release ignores unknown ones. */
export const requestFlags = { expedite: 0, appoint: 1, contact: 2 };

const { bool, list, nullable, optional, struct, text, uint } = field;

const chainField = struct<Omit<ArchiveReport, "contact">>({
  revision: uint,
  namespaces: list(struct({ shard: uint, revision: uint })),
  storedAgeMs: nullable,
  pointAgeMs: nullable,
  obstacle: optional(text),
});
const contactField = struct<ContactReport>({ contactAgeMs: nullable, isChecking: bool });

/** Asks a node for its report. */
export const reportCall: PeerCall<Uint8Array, ArchiveReport> = {
  kind: "archive",
  request: bytesForm,
  answer: formOf(
    new field.Field<ArchiveReport>(
      (writer, report) => {
        chainField.write(writer, report);
        if (report.contact !== undefined) {
          contactField.write(writer, report.contact);
        }
      },
      (reader) => {
        const report = chainField.read(reader);
        return reader.remaining === 0 ? report : { ...report, contact: contactField.read(reader) };
      },
    ),
  ),
};
