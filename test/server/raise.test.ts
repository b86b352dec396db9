import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { clockOfNamespace, revisionOfClock } from "../../cluster/jumps.ts";
import { raiseOf } from "../../server/node/replicas/revision-raise.ts";
import { decodeWith } from "../../storage/codec/wire-codec.ts";
import { envelopeField } from "../../storage/namespace/message-codec.ts";

const nowMs = Date.UTC(2040, 0);

function skipOf(namespaceRevision: number, acceptsOldCopy: boolean): number {
  const terms = { level: newestFeatureLevel, nowMs, namespaceRevision, acceptsOldCopy };
  return decodeWith(envelopeField.read, raiseOf(terms).commands[0]).command.revision;
}

test("after an outage, a client that writes 14 digits can name a namespace's revisions", () => {
  const revision = skipOf(17, false);
  assert.equal(Number((revision + 1).toPrecision(14)), revision + 1);
  assert.equal(clockOfNamespace(revision), revisionOfClock(nowMs));
});

test("a namespace that has jumped, or is an accepted copy, skips to the whole clock", () => {
  assert.equal(skipOf(revisionOfClock(Date.UTC(2030, 0)), false), revisionOfClock(nowMs));
  assert.equal(skipOf(17, true), revisionOfClock(nowMs));
});
