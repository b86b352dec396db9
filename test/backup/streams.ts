import {
  type BackupRecord,
  blockBytes,
  decodeRecordBatches,
  RecordWriter,
} from "../../storage/backup/records/records.ts";

/** Encodes records as blocks of about `blockBytes`. */
export async function* encodeRecords(
  records: AsyncIterable<BackupRecord> | Iterable<BackupRecord>,
): AsyncGenerator<Uint8Array> {
  const writer = new RecordWriter();
  for await (const record of records) {
    writer.add(record);
    if (writer.length >= blockBytes) {
      yield writer.take();
    }
  }
  if (writer.length > 0) {
    yield writer.take();
  }
}

/** Decodes a stream like `RecordReader`, one record at a time. */
export async function* decodeRecords(
  chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
): AsyncGenerator<BackupRecord> {
  for await (const records of decodeRecordBatches(chunks)) {
    yield* records;
  }
}
