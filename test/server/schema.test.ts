import assert from "node:assert/strict";
import { test } from "node:test";
import Box from "typebox";
import { reconfigurationSchema } from "../../cluster/documents/operations.ts";
import { jsonOf, resultOf, Type } from "../../cluster/documents/schema.ts";
import { reconfigurationKinds } from "../../cluster/sharding/reconfiguration.ts";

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

const sample = Type.Object({
  node_id: Type.String(),
  last_term: Type.Counter("A term."),
  taken_at: Type.Nullable(Type.Time()),
  is_empty: Type.Boolean(),
  arc_moves: Type.Array(Type.Object({ to_shard: Type.Integer() })),
  lag_entries: Type.Optional(Type.Record(Type.Integer())),
  branch_number: Type.Optional(Type.Integer()),
});

test("a document becomes a result and back, without the members of later releases", () => {
  const json = {
    node_id: "n1",
    last_term: "7",
    taken_at: "2026-01-31T04:00:00.000Z",
    is_empty: true,
    arc_moves: [{ to_shard: 2 }],
    lag_entries: { node_a: 1 },
    branch_number: 0,
  };
  const result = resultOf(sample, { ...json, is_new: true });
  assert.deepEqual(result, {
    nodeId: "n1",
    lastTerm: "7",
    takenAt: new Date(json.taken_at),
    isEmpty: true,
    arcMoves: [{ toShard: 2 }],
    lagEntries: { node_a: 1 },
    branchNumber: 0,
  });
  const inner = { ...result, lastTerm: 7, secret: "x" };
  assert.equal(JSON.stringify(jsonOf(sample, inner)), JSON.stringify(json));
});

test("missing members get defaults, unless they are optional", () => {
  assert.deepEqual(resultOf(sample, {}), {
    nodeId: "",
    lastTerm: "",
    takenAt: null,
    isEmpty: false,
    arcMoves: [],
  });
  assert.deepEqual(resultOf(sample, { arc_moves: [{}] }).arcMoves, [{ toShard: 0 }]);
});

test("the description of a job names all kinds", () => {
  const description: unknown = Reflect.get(reconfigurationSchema.properties.kind, "description");
  assert.equal(description, `One of ${reconfigurationKinds.join(", ")}.`);
});
