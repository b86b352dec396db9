/**
 * How long tests wait before they fail. A limit only ends a hang, and says nothing about speed: a
 * test that passes takes a small part of it, also while another program keeps a processor busy.
 */
export const limits = {
  /** For one step of something that is running: an answer, an event, a closed socket. */
  stepMs: 15_000,
  /** For a program to start or end, and for a cluster to elect, catch up or notice something. */
  settleMs: 45_000,
  /** For long work: moves of shards, large backups and restores, builds and installations. */
  jobMs: 180_000,
} as const;

/** Whether this is `npm run test:full`, in which tests try more cases and check promised speeds. */
export const isFullRun = process.env["FLOTILLA_TEST_RUN"] === "full";

/** The reason of a skip that the runner allows: the test is one of the full run. */
export const leftToFullRun = "the full run has this test";

/**
 * Options of a test that the gate leaves out, because its file has a cheaper one for the feature.
 */
export const notInGate = { skip: process.env["FLOTILLA_TEST_RUN"] === "gate" && leftToFullRun };
