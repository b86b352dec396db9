import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { describe, test } from "node:test";
import * as fc from "fast-check";
import { readItems, type FileFormat } from "../../client/cli/formats/formats.ts";
import type { ImportItem } from "../../client/cli/formats/items.ts";
import { JsonReader } from "../../client/cli/formats/json-reader.ts";
import { fuzzParameters } from "../support/seed.ts";

async function read(content: string | Buffer, format?: FileFormat, options = {}) {
  const warnings: string[] = [];
  const warn = (text: string) => warnings.push(text);
  const reading = { name: "file", mayBePartial: false, warn, ...options };
  const chunks = Readable.from([Buffer.from(content)]);
  const items: ImportItem[] = await Readable.from(readItems(chunks, format, reading)).toArray();
  const values = Object.fromEntries(items.map(({ key, value }) => [`${key}`, `${value}`]));
  return { items, values, warnings: warnings.join("\n") };
}

const base64 = (text: string) => Buffer.from(text).toString("base64");
const lines = (...documents: object[]) => documents.map((each) => JSON.stringify(each)).join("\n");

test("import checks the state of a job, and refuses foreign data with that name", async () => {
  const job = { attempts: 2, last_error: "no", delay_ms: 5 };
  const file = (state: unknown) => lines({ key: "a", value: "b", job_state: state });
  const own = await read(file(job));
  assert.deepEqual([own.items[0]?.job, own.warnings], [job, ""]);
  for (const foreign of ["done", { status: "done" }, ["done"]]) {
    await assert.rejects(read(file(foreign)), /"job_state" cannot be stored/);
  }
  for (const wrong of [{ delay_ms: -1 }, { delay: "1h" }, { last_error: "é".repeat(501) }]) {
    await assert.rejects(read(file({ ...job, ...wrong })), /"job_state" must be/);
  }
});

describe("import keeps the state of a job", () => {
  const job = { attempts: 2, delay_ms: 5 };
  const file = (state: unknown) => lines({ key: "a", value: "b", job_state: state });
  const cell = JSON.stringify(job).replaceAll('"', '""');
  for (const [name, content] of Object.entries({
    "whose numbers are text": file({ attempts: "2", delay_ms: "5" }),
    "with null for a missing member": file({ ...job, last_error: null }),
    "that is JSON in a text": file(JSON.stringify(job)),
    "in a cell of a table": `key,value,job_state\na,b,"${cell}"\nc,d,\n`,
  })) {
    test(name, async () => {
      const { items, warnings } = await read(content);
      assert.deepEqual([items[0]?.job, warnings], [{ ...job, last_error: "" }, ""]);
    });
  }

  test("or names its wrong member", async () => {
    const long = { attempts: 2, last_error: "x".repeat(100) };
    await assert.rejects(read(file({ ...long, delay_ms: "1h" })), /its "delay_ms" is "1h"/);
    await assert.rejects(read(file({ ...long, attempts: null })), /its "attempts" is missing/);
  });
});

describe("import recognises", () => {
  const values = { city: "Köln, Süd", port: "80", none: "" };
  const pairs = Object.entries(values);
  const kvs = pairs.map(([key, value]) => ({
    key: base64(key),
    mod_revision: 4,
    ...(value === "" ? {} : { value: base64(value) }),
  }));
  const files = {
    "lines of an older export": lines(...pairs.map(([key, value]) => ({ key, value }))),
    "the output of etcdctl": JSON.stringify({ header: { revision: 4 }, kvs, count: 3 }),
    "the keys of etcd in lines": lines(...kvs),
    "an export of Consul": JSON.stringify(
      pairs.map(([key, value]) => ({ key, flags: 0, value: base64(value) })),
      null,
      "\t",
    ),
    "a flat object": '{\n"city": "Köln, Süd",\n"port": 80,\n"none": ""\n}',
    ".env": '# Settings\ncity="Köln, Süd"\nexport port = 80 # HTTP\nnone=',
    CSV: 'key,value\ncity,"Köln, Süd"\nport,80\nnone,',
    "CSV with empty rows and semicolons": ";\nVALUE;Key\nKöln, Süd;city\n80;port\n;\n;none",
    "CSV with tabs": "key\tvalue\ncity\tKöln, Süd\nport\t80\nnone\t",
  };
  for (const [name, text] of Object.entries(files)) {
    test(`${name}, also as Windows writes it`, async () => {
      const windows = `\ufeff\r\n${text.replaceAll("\n", "\r\n\r\n")}\r\n`;
      for (const content of [text, windows, Buffer.from(windows, "utf16le")]) {
        assert.deepEqual((await read(content)).values, values);
      }
    });
  }
});

describe("import names the line and the cause of", () => {
  const good = '{"key":"a","value":"b"}\n';
  const field = (more: string) => `${good}{"key":"c","value":"d",${more}}`;
  const mistakes: Record<string, [content: string | Buffer, message: RegExp]> = {
    "text after blank lines": [`\n\n${good}\nbad\n`, /line 5: not valid JSON/],
    "a line that is cut off": [`${good}{"key":"c","value":\n${good}`, /line 2: not valid JSON/],
    "a title above a table": ["Title\nkey,value\na,b", /line 1: .*"Title" is not .* a header/],
    "a row below a line of Excel": ["sep=;\r\nkey;value\r\na", /line 3: .* has 1/],
    "a table that ends in zeros": ["key,value\na,1\0\0", /has zero bytes/],
    "an .env that ends in zeros": [`${"A=1\n".repeat(20_000)}B=2\0\0`, /has zero bytes/],
    "wrong base64": [
      `${good}{"key":"c","value":"hi you!","encoding":"base64"}`,
      /line 2: .*base64/,
    ],
    "a wrong key64": ['{"key64":"a*b","value":""}', /line 1: "key64" is not base64/],
    "a field that comes twice": [field('"key":"e"'), /line 2: "key" is given twice/],
    "an unknown encoding": [field('"encoding":"hex"'), /line 2: "encoding" must be/],
    "a ttl without a unit": [field('"ttl":10'), /line 2: "ttl" must be a duration/],
    "a negative time": [field('"expires_in_ms":-1'), /line 2: "expires_in_ms" must be/],
    "two times": [field('"ttl":"1s","expires_in_ms":5'), /line 2: there is both/],
    "a misspelt field": [field('"expires_in":5'), /line 2: the field "expires_in" is unknown/],
    "a wrong content type": [field('"content_type":"a\\nb"'), /line 2: "content_type"/],
    "half of a character": ['{"key":"a","value":"\\ud800"}', /line 1: .* surrogate/],
    "a missing value": ['{"key":"a","vaule":"b"}', /line 1: expected the fields/],
    "a nested object": ['{"a":"b",\n"c":{"d":1}}', /line 2: the value of "c" must be text/],
    "an object that is cut off": ['{"a":"b",\n"c":"d"', /line 2: .* end of the file/],
    "a list that is cut off": ['[{"key":"a","flags":0,"value":""}\n', /line 2: .* end of the file/],
    "an indented object": ['[{\n"key":"a",\n"flags":0\n"value":""}]', /line 4: not valid JSON/],
    "a list that may be base64": ['[{"key":"a","value":"abcd"}]', /line 1: use --format consul/],
    "a row with too many cells": ['key,value\r\na,"1\r\n2"\r\n\r\nb,1,5', /line 5: .* has 3/],
    "a row with too few cells": ["key,value\na", /line 2: .* has 1/],
    "an open quote in CSV": ['\nkey,value\na,b\nc,"d\ne,f', /line 4: a quote is not closed/],
    "a line without = in .env": ["A=1\n\nB 2", /line 3: expected NAME=value/],
    "an unclear # in .env": ["A=1\nB=pass#word", /line 2: # may begin a comment/],
    "an open quote in .env": ['A=1\nB="2\nC=3', /line 2: a quote is not closed/],
    "text after a quote in .env": ['A="say \\"hi\\""', /line 1: text follows the closing/],
    "an unknown format": ["\na,b\nc,d", /line 2: the format is unknown/],
  };
  for (const [name, [content, message]] of Object.entries(mistakes)) {
    test(name, () => assert.rejects(read(content), { message }));
  }
});

test("import reads every way to write a time to live and an encoding", async () => {
  const { items } = await read(
    lines(
      { key: "a", value: "aGk=", encoding: "BASE64", ttl: "10s" },
      { key: "b", value: "hi", expires_in_ms: "10000" },
      { key: "c", value: "hi", expires_in_ms: 10_000, ttl_ms: 60_000 },
    ),
  );
  const table = await read("key,value,TTL,Encoding\nd,aGk=,10s,base64\ne,hi,10s,");
  const found = [...items, ...table.items].map(({ value, ttlMs }) => `${value} ${ttlMs}`);
  assert.deepEqual(found, Array(5).fill("hi 10000"));
});

test("import reads the tables of Excel and Windows PowerShell", async () => {
  for (const text of [
    "sep=;\r\nkey;value\r\na;1\r\n",
    '"sep=,"\r\nkey,value\r\na,1\r\n',
    '#TYPE System.Management.Automation.PSCustomObject\r\n"key","value"\r\n"a","1"\r\n',
  ]) {
    assert.deepEqual((await read(text)).values, { a: "1" });
  }
});

test("import keeps values as they are written", async () => {
  const object = await read('{"big":12345678901234567890,"price":1.50,"mark":"\ufeffa\u2028"}');
  assert.deepEqual(object.values, {
    big: "12345678901234567890",
    price: "1.50",
    mark: "\ufeffa\u2028",
  });
  const env = await read("A='x # y'\nB=\"1\r\n2\"\nC=\"1\\n2\"\nD=a=b\nE='$A\\n'");
  assert.deepEqual(env.values, { A: "x # y", B: "1\n2", C: "1\n2", D: "a=b", E: "$A\\n" });
  const csv = await read('key,value\n007, a \nb,"""x""\r\ny"');
  assert.deepEqual(csv.values, { "007": " a ", b: '"x"\r\ny' });
  const forced = await read('{"key":"a","value":"b"}', "json");
  assert.deepEqual(forced.values, { key: "a", value: "b" });
});

describe("import refuses a loss, unless an option accepts it", () => {
  const header = { revision: 9 };
  const kv = { key: "YQ==", value: "Yg==" };
  const etcd = (kvs: object[], more = {}) => lines({ header, kvs, ...more });
  const partial = ["--partial", { mayBePartial: true }] as const;
  const fields = ["--drop-fields", { dropsFields: true }] as const;
  for (const [name, content, [flag, options]] of [
    ["a lease", etcd([{ ...kv, lease: 7 }]), ["--drop-leases", { dropsLeases: true }]],
    ["a limit of etcd", etcd([kv], { more: true }), partial],
    ["a higher count of etcd", etcd([kv], { count: 2 }), partial],
    ["keys without values", etcd([{ key: "YQ==" }]), partial],
    ["keys without values after a full dump", etcd([kv]) + etcd([{ key: "YQ==" }]), partial],
    ["keys without values before a full dump", etcd([{ key: "YQ==" }]) + etcd([kv]), partial],
    [
      "a missing line",
      lines({ key: "a", value: "", export_start: true, export_count: 2 }),
      partial,
    ],
    ["Consul's flags", '[{"key":"a","flags":1,"value":""}]', fields],
    ["Cloudflare's metadata", '[{"key":"a","value":"","base64":true,"metadata":{}}]', fields],
    ["an unknown field", lines({ key: "a", value: "b", note: "c" }), fields],
    ["an unknown column", "key,value,note\na,b,c", fields],
  ] as const) {
    test(name, async () => {
      await assert.rejects(read(content), new RegExp(flag));
      assert.deepEqual(Object.keys((await read(content, undefined, options)).values), ["a"]);
    });
  }

  test("an empty file", async () => {
    for (const content of ["", "\n"]) {
      await assert.rejects(read(content), /empty.*--partial/);
      assert.deepEqual((await read(content, undefined, partial[1])).items, []);
    }
  });

  test("but empty values, fields and dumps are none", async () => {
    assert.deepEqual((await read(etcd([{ key: "Yg==" }, kv]))).values, { b: "", a: "b" });
    assert.deepEqual((await read("key,value,note\na,b,")).values, { a: "b" });
    assert.deepEqual((await read(lines({ header }) + etcd([kv]))).values, { a: "b" });
  });

  test("and yields no key of a file without values", async () => {
    const chunks = Readable.from([Buffer.from(etcd([{ key: "YQ==" }, { key: "Yg==" }]))]);
    const items = readItems(chunks, undefined, { name: "pipe", mayBePartial: false, warn() {} });
    await assert.rejects(items.next(), /--keys-only/);
  });
});

test("import notices an export whose end is missing, also before another export", async () => {
  const first = { key: "a", value: "", export_start: true };
  const last = { key: "c", value: "", export_count: 2 };
  assert.equal((await read(lines(first, last, first, last))).warnings, "");
  await assert.rejects(read(lines(first)), /incomplete/);
  await assert.rejects(read(lines(first, first, last)), /incomplete/);
  assert.match(
    (await read(lines(first), undefined, { mayBePartial: true })).warnings,
    /incomplete/,
  );
  await assert.rejects(read(lines({ export_start: true })), /incomplete/);
  assert.equal((await read(lines(first, last, { key: "added", value: "" }))).warnings, "");
});

test("JSON is read the same wherever its pieces end", async () => {
  const documents = fc.array(
    fc.oneof(fc.jsonValue(), fc.string({ unit: fc.constantFrom(...'\\"{]') })),
  );
  const property = fc.property(documents, fc.integer({ min: 1, max: 9 }), async (all, size) => {
    const text = JSON.stringify(all, null, size % 2);
    const pieces = text.match(new RegExp(`.{1,${size}}`, "gs")) ?? [];
    const reader = new JsonReader(Readable.from(pieces), "file");
    const values = [];
    for await (const _ of reader.elements()) {
      values.push((await reader.value()).value);
    }
    assert.deepEqual(values, JSON.parse(text));
    assert.equal(reader.line, text.split("\n").length);
  });
  await fc.assert(property, fuzzParameters(200));
});

describe("a bulk file of Cloudflare", () => {
  const plain = { key: "plain", value: "text" };
  const file = (...pairs: object[]) => JSON.stringify([plain, ...pairs], null, 2);

  test("keeps its times to live and its bytes", async (context) => {
    context.mock.method(Date, "now", () => 1_800_000_000_000);
    const { items, values } = await read(
      file(
        { key: "ttl", value: "a", expiration_ttl: 600, expiration: 1 },
        { key: "at", value: "b", expiration: 1_800_000_060, expiration_ttl: null },
        { key: "over", value: "c", expiration: 1_700_000_000, base64: false },
        { key: "bytes", value: base64("d"), base64: true, metadata: null },
      ),
    );
    assert.deepEqual(values, { plain: "text", ttl: "a", at: "b", over: "c", bytes: "d" });
    assert.deepEqual(
      items.map(({ ttlMs }) => ttlMs),
      [null, 600_000, 60_000, 0, null],
    );
  });

  test("is refused if a field is wrong", async () => {
    for (const wrong of [
      { expiration_ttl: "1h" },
      { expiration_ttl: 0 },
      { expiration: 1_900_000_000_000 },
      { expiration: 3600 },
      { base64: "yes" },
    ]) {
      const named = new RegExp(`line 6: "${Object.keys(wrong)[0]}" must be`);
      await assert.rejects(read(file({ ...plain, ...wrong })), named);
    }
  });

  test("loses no field in silence under another format", async () => {
    for (const format of ["consul", "ndjson"] as const) {
      for (const field of [{ expiration_ttl: 600 }, { expiration: 1 }, { base64: false }]) {
        await assert.rejects(read(file({ ...plain, ...field }), format), /--format cloudflare/);
      }
      await assert.rejects(read(file({ ...plain, metadata: {} }), format), /"metadata" cannot/);
    }
  });
});

test("import says how to convert a dump of Redis in JSON", async () => {
  const hash = { db: 0, key: "h", ttl: -1, type: "hash", value: { a: "1" }, size: 2 };
  const text = { db: 0, key: "s", ttl: 90, type: "string", value: "1" };
  for (const file of [lines(hash, text), lines(text), JSON.stringify([text, hash])]) {
    for (const format of [undefined, "ndjson", "consul"] as const) {
      await assert.rejects(read(file, format), /dump of Redis.*only strings.*\n.*jq /);
    }
  }
  for (const end of [{}, { expiration: "2030-02-18T06:15:29+08:00" }]) {
    const file = lines({ key: "s", type: "string", value: "1", ...end });
    await assert.rejects(read(file), /dump of Redis.*Write a line such as [^\n]*$/);
  }
});

test("import advises --format json only for a file that this format reads", async () => {
  const flat = { key: "secret", port: 80 };
  await assert.rejects(read(lines(flat)), /use --format json/);
  for (const file of [lines(flat, flat), lines({ key: "a", value: {} }), '[{"a":"1"}]']) {
    await assert.rejects(read(file), ({ message }) => /^(?!.*--format).*"value"/.test(message));
  }
});
