import assert from "node:assert/strict";
import { test } from "node:test";
import { parseTransaction } from "../../../client/cli/keys/txn.ts";

const parse = (text: string) => JSON.parse(JSON.stringify(parseTransaction(text, "t.json")));
const putOf = (members: string) => `{"success": [{"op": "put", "key": "a", ${members}}]}`;

test("both forms of a transaction mean the same", () => {
  const http = {
    compare: [
      { key: "a", target: "exists", op: "=", value: false },
      { key: "a", target: "create_revision", op: "<", value: "7" },
    ],
    success: [
      { op: "put", key: "a", value: "v", ttl: "1500ms", content_type: "a/b", if_none_match: "*" },
      { op: "increment", key: "b", by: "2" },
    ],
    failure: [{ op: "delete", key: "a", if_match: "3", previous: true }],
  };
  const short = {
    compare: [
      { key: "a", exists: false },
      { key: "a", is: "<", createRevision: 7 },
    ],
    success: [
      { op: "put", key: "a", value: "v", ttl: 1500, contentType: "a/b", ifRevision: null },
      { op: "increment", key: "b", by: 2 },
    ],
    failure: [{ op: "delete", key: "a", ifRevision: "3", previous: true }],
  };
  assert.deepEqual(parse(JSON.stringify(http)), http);
  assert.deepEqual(parse(JSON.stringify(short)), http);
});

test("a value that is not text keeps all of its digits", () => {
  const values = {
    "12345678901234567890": "12345678901234567890",
    "[-0, -0.0, 1e-400]": "[-0,-0.0,1e-400]",
    '{"a": [0.12345678901234567890123, 1e999, 1.50]}':
      '{"a":[0.12345678901234567890123,1e999,1.5]}',
    '{"__proto__": null, "b": "\\"\\\\"}': '{"__proto__":null,"b":"\\"\\\\"}',
  };
  for (const [written, value] of Object.entries(values)) {
    assert.deepEqual(parse(putOf(`"value": ${written}`)).success, [
      { op: "put", key: "a", value, content_type: "application/json" },
    ]);
  }
});

test("a mistake in a transaction is refused with its place and its name", () => {
  const mistakes: [string, RegExp][] = [
    ['{\n\n"compares": [], "success": []}', /t.json: .*"compares"/],
    ['{"compare": [],\n"compare": []}', /t.json: "compare" is given twice/],
    ['{"success": [\n{"op": "set"}]}', /success\[0\]: unknown op "set"/],
    ['{"success": [\n{"op": "get", "key": "a"},\n]}', /t.json is not valid JSON/],
    ['{"success": []}\n{"success": []}', /after JSON/],
    ['{"success": [{"op": "get", "key": "a', /Unterminated string/],
    ['{"success": {}}', /must be a list/],
    ['{"compare": [{"key": "a"}]}', /nothing to compare/],
    ['{"compare": [{"key": "a", "value": "1", "version": 2}]}', /not both/],
    ['{"compare": [{"key": "a", "is": "=>", "number": 2}]}', /unknown is "=>"/],
    ['{"compare": [{"key": "a", "exists": "false"}]}', /true or false/],
    [putOf('"value": "a b!", "encoding": "base64"'), /not base64/],
    [putOf('"value": "00", "encoding": "hex"'), /unknown encoding "hex"/],
    [putOf('"value": "\\ud800"'), /surrogate/],
    [putOf('"value": "v", "if_match": "1", "ifRevision": "2"'), /not both/],
    [putOf('"ttl": "1s"'), /"value" is missing/],
    ["", /end of JSON/],
    [putOf('"value": hush'), /not valid JSON: Unexpected token 'h'$/],
  ];
  for (const [text, message] of mistakes) {
    assert.throws(() => parse(text), { name: "UsageError", message }, text);
  }
});
