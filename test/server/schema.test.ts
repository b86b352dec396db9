import assert from "node:assert/strict";
import { test } from "node:test";
import Box from "typebox";
import { Type } from "../../cluster/documents/schema.ts";

function examples(type: Omit<typeof Type, "Record">): readonly unknown[] {
  const text = type.String({ minLength: 1, description: "A name." });
  const object = type.Object(
    { name: text, alias: type.Optional(text), count: type.Integer({ minimum: 0 }) },
    { additionalProperties: false },
  );
  return [
    object,
    type.Partial(type.Object(object.properties)),
    type.Object({ ...object.properties, ...type.Partial(type.Object({ text })).properties }),
    type.Object({}),
    type.Array(type.Union([type.Number(), text], { description: "Some." }), { maxItems: 3 }),
    type.Union([type.Literal("a"), type.Literal(1), type.Literal(true), type.Boolean()]),
    type.Unsafe<"a">({ type: "string", enum: ["a"] }),
  ];
}

test("the schemas are those that TypeBox builds", () => {
  const own = [examples(Type), Type.Record(Type.Number()), Type.Nullable(Type.Number(), "Some.")];
  const theirs = [
    examples(Box as never),
    Box.Record(Box.String(), Box.Number()),
    Box.Union([Box.Number(), Box.Null()], { description: "Some." }),
  ];
  assert.equal(JSON.stringify(own, null, 1), JSON.stringify(theirs, null, 1));
});
