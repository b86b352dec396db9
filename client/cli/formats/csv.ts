import { lineFeedsIn } from "../base/text-file.ts";
import { FileLine, itemCharactersMax, quoted, type ImportItem, type ReadContext } from "./items.ts";

/** How the header of a table is written, and so its rows. */
export interface CsvDialect {
  readonly delimiter: string;
  /** Whether spaces surround the delimiters, as in `key, value`. */
  readonly trim: boolean;
}

const causes: Readonly<Record<string, string>> = {
  CSV_QUOTE_NOT_CLOSED: "a quote is not closed",
  CSV_MAX_RECORD_SIZE: "the row is too long, or a quote is not closed",
  CSV_INVALID_CLOSING_QUOTE: 'text follows a closing quote; write a quote in a cell as ""',
  INVALID_OPENING_QUOTE: 'a cell with a quote must be in quotes, with "" for each of its own',
};

/** Returns null unless the first row that is not empty has the columns `key` and `value`. */
export function dialectOf(head: string): CsvDialect | null {
  const row = head.split(/[\r\n]/).find((line) => /[^\s,;|"]/.test(line)) ?? "";
  for (const delimiter of [",", ";", "\t", "|"]) {
    const cells = row.split(delimiter);
    const names = cells.map((cell) => columnName(cell.replaceAll('"', "")));
    if (names.includes("value") && (names.includes("key") || names.includes("key64"))) {
      return { delimiter, trim: cells.slice(1).every((cell) => cell.startsWith(" ")) };
    }
  }
  return null;
}

function columnName(cell: string): string {
  return cell
    .trim()
    .toLowerCase()
    .replace(/[\s-]+/g, "_");
}

/** Reads a table whose columns have the names of the fields of `export`. */
export async function* readCsv(
  pieces: AsyncIterable<string>,
  context: ReadContext,
  head: string,
): AsyncGenerator<ImportItem> {
  const dialect = dialectOf(head);
  if (dialect === null) {
    throw new FileLine(context, 1).error("the first row must name the columns key and value");
  }
  let names: readonly string[] | null = null;
  for await (const [cells, where] of rowsOf(pieces, dialect, context)) {
    if (names === null) {
      names = cells.map(columnName);
      const twice = names.find((name, at, all) => name !== "" && all.indexOf(name) < at);
      if (twice !== undefined) {
        throw where.error(`there are two columns ${quoted(twice)}`);
      }
    } else {
      if (/^\s|\s$/.test(cells[names.indexOf("key")] ?? "")) {
        context.warn("some keys begin or end with a space, which is part of the key");
      }
      yield itemOf(cells, names, where);
    }
  }
}

function itemOf(cells: readonly string[], names: readonly string[], where: FileLine): ImportItem {
  const isUnnamed = cells.some((cell, at) => cell !== "" && (names[at] ?? "") === "");
  if (isUnnamed || cells.length <= names.indexOf("value")) {
    const columns = names.filter((name) => name !== "").length;
    const advice = isUnnamed ? "; put a cell that contains the delimiter in quotes" : "";
    throw where.error(
      `the header has ${columns} columns, but this row has ${cells.length}${advice}`,
    );
  }
  const fields = Object.fromEntries(
    cells
      .map((cell, at) => [names[at] ?? "", cell] as const)
      .filter(([name, cell]) => cell !== "" || name === "value"),
  );
  return where.item("key64" in fields ? fields : { key: "", ...fields });
}

/** Yields the rows that are not empty. Throws at a mistake, after the rows before it. */
async function* rowsOf(
  pieces: AsyncIterable<string>,
  dialect: CsvDialect,
  context: ReadContext,
): AsyncGenerator<[readonly string[], FileLine]> {
  const { parse } = await import("csv-parse");
  const rows: [readonly string[], FileLine][] = [];
  let line = 1;
  const parser = parse({
    ...dialect,
    record_delimiter: ["\r\n", "\n", "\r"],
    relax_column_count: true,
    max_record_size: itemCharactersMax,
    on_record: (cells) => {
      rows.push([cells, new FileLine(context, line)]);
      line += cells.reduce((sum, cell) => sum + lineFeedsIn(cell), 1);
      return null;
    },
  });
  // Errors arrive in the callbacks of `write` and `end`.
  parser.on("error", () => {});
  async function* parsed(piece: string | null): AsyncGenerator<[readonly string[], FileLine]> {
    const error = await new Promise<NodeJS.ErrnoException | null | undefined | void>((resolve) =>
      piece === null ? parser.end(resolve) : parser.write(piece, resolve),
    );
    yield* rows.splice(0).filter(([cells]) => cells.some((cell) => cell.trim() !== ""));
    if (error instanceof Error) {
      throw new FileLine(context, line).error(
        causes[error.code ?? ""] ?? "the row is not valid CSV",
      );
    }
  }
  for await (const piece of pieces) {
    yield* parsed(piece);
  }
  yield* parsed(null);
}
