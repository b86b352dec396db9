import { html, nothing } from "lit-html";
import { ask, canChange } from "./actions.js";
import { formatBytes, formatMs, plural } from "./format.js";
import { state } from "./state.js";

/** @import { Job } from "./api.js" */

const shownMax = 5;

/**
 * For each job, the time at which this page first showed it, and the part of its work that had
 * ended by then.
 *
 * @type {Map<number, { at: number, ended: number }>}
 */
const beginnings = new Map();

/** The latest jobs, newest first. */
export function jobList() {
  const jobs = state.jobs.toReversed().slice(0, shownMax);
  return html`
    <h2 id="jobs-title">Jobs</h2>
    <ul class="list">
      ${jobs.map(jobView)}
    </ul>
  `;
}

/** @param {Job} job */
function jobView(job) {
  const { job_id: id, state: condition, waiting, moves } = job;
  const work = workOf(job);
  const isRunning = condition === "running" || condition === "cancelling";
  const left = isRunning && work !== null ? timeLeft(id, work.done) : null;
  const canCancel = isRunning && canChange();
  const reasons = [waiting, ...moves.map((move) => move.waiting)].filter((each) => each !== null);
  return html`<li>
    <div class="row">
      <strong>${titleOf(job)}</strong>
      <span>${condition}</span>
      ${
        canCancel
          ? html`<button
              class="quiet"
              @click=${() => ask(`Cancel job ${id}?`, "Cancel the job", `/v1/jobs/${id}`, "DELETE")}
            >
              Cancel
            </button>`
          : nothing
      }
    </div>
    ${
      work === null
        ? nothing
        : html`<progress max="1" value=${work.done} aria-label="Progress of job ${id}"></progress>
            <small> ${work.text}${left === null ? "" : `, about ${formatMs(left)} left`} </small>`
    }
    ${reasons.length === 0 ? nothing : html`<p class="warn">${reasons[0]}</p>`}
  </li>`;
}

/** @param {Job} job */
function titleOf(job) {
  switch (job.kind) {
    case "add_shards":
      return `add ${plural(job.add ?? 0, "shard")}`;
    case "remove_shard":
      return `remove shard ${job.shards?.join()}`;
    case "resize":
      return `replication factor ${job.previous_replication_factor} to ${job.replication_factor}`;
    default:
      return `${job.kind} ${job.node_id ?? ""}`;
  }
}

/**
 * Returns the part of a job that is done, from 0 to 1 and in words. Null before it has a plan.
 *
 * @param {Job} job
 */
function workOf({ kind, moves, ...ring }) {
  const { progress, arc_moves_done: arcsDone, arc_moves_total: arcs = 0 } = ring;
  if (progress !== undefined) {
    const moved = `${plural(ring.moved_key_count ?? 0, "key")}, ${formatBytes(ring.moved_bytes ?? 0)}`;
    return arcs === 0
      ? null
      : { done: progress, text: `${arcsDone} of ${arcs} arc moves, ${moved}` };
  }
  const ended = moves.filter((move) => move.state === "done" || move.state === "dropped").length;
  const text = `${ended} of ${moves.length} ${kind === "resize" ? "shards changed" : "replicas moved"}`;
  return moves.length === 0 ? null : { done: ended / moves.length, text };
}

/**
 * Estimates the time until a job ends, in milliseconds. The estimate uses the moves that have ended
 * since the page was opened. Returns null if no move has ended since then.
 *
 * @param {number} id
 * @param {number} ended the part of the job that is done
 */
function timeLeft(id, ended) {
  const now = performance.now();
  const beginning = beginnings.get(id) ?? { at: now, ended };
  beginnings.set(id, beginning);
  const seen = ended - beginning.ended;
  return seen <= 0 ? null : ((now - beginning.at) / seen) * (1 - ended);
}
