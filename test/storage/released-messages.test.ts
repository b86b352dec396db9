import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import * as commands from "../../storage/commands/command-codec.ts";
import * as meta from "../../storage/commands/meta-commands.ts";
import * as outcomes from "../../storage/commands/outcome-codec.ts";
import * as queries from "../../storage/commands/query-codec.ts";
import { comparable } from "../support/comparable.ts";

const lines = readFileSync(new URL("released-messages.txt", import.meta.url), "utf8").split("\n");

function check<T>(
  kind: string,
  decode: (bytes: Uint8Array) => T,
  encode: (value: T) => Uint8Array,
) {
  test(`a released ${kind} is read as the same value and written as the same bytes`, () => {
    const samples = lines.filter((line) => line.startsWith(`${kind} `));
    assert.ok(samples.length > 0);
    for (const sample of samples) {
      const [, hex = "", ...json] = sample.split(" ");
      const value = decode(Buffer.from(hex, "hex"));
      const text = JSON.stringify(comparable(value), (_name, each: unknown) =>
        typeof each === "bigint" ? String(each) : each,
      );
      const released = JSON.parse(json.join(" ")) as { map?: { routing?: readonly unknown[] } };
      if (released.map?.routing?.length === 0) {
        // A decoded map omits the list, which is always empty. Its bytes still have it.
        delete released.map.routing;
      }
      assert.deepEqual(JSON.parse(text), released);
      assert.equal(Buffer.from(encode(value)).toString("hex"), hex);
    }
  });
}

check("command", commands.decodeCommandEnvelope, commands.encodeCommandEnvelope);
check("outcome", outcomes.decodeOutcome, outcomes.encodeOutcome);
check("query", queries.decodeQuery, queries.encodeQuery);
check("answer", queries.decodeQueryResult, queries.encodeQueryResult);
check("meta_command", meta.decodeMetaCommand, meta.encodeMetaCommand);
check("meta_outcome", meta.decodeMetaOutcome, meta.encodeMetaOutcome);
