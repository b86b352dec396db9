import { html, nothing } from "lit-html";
import { getJson, may } from "../api.js";
import { formatBytes, formatCount, plural } from "../format.js";
import { Reading } from "../reading.js";
import { state } from "../state.js";
import { commandBox, nameView, recordTable } from "../widgets.js";
import { bordersOf, shortId, sourcesOf } from "./histories.js";
import { choose, pickerView } from "./picker.js";
import { lengthText, localText } from "./times.js";

/** @import { Inventory, Stored } from "../api.js" */

/** Each reading costs requests to the target. */
const refreshMs = 15_000;
const problemsMax = 5;
/** The one reason for waiting that is no problem. A node may report it after the base is stored. */
const takingBase = "a base is being taken";
/** A stored moment of at most this age shows that continuous backup has its base. */
const recentMs = 60_000;

/** @type {Reading<Inventory>} */
const reading = new Reading(
  () => getJson("/v1/backups/stored"),
  () => refreshMs,
);
let rowsMax = 10;

/**
 * The content of this node's target, and the commands that restore it.
 *
 * @param {() => void} redraw
 */
export function backupsView(redraw) {
  const isAllowed = may(state.access, "metrics");
  const inventory = isAllowed ? reading.follow(redraw) : null;
  return html`<div class="sections">
    <section aria-labelledby="backups-title">
      <h2 id="backups-title">Backups</h2>
      ${
        isAllowed
          ? reading.status("the backups")
          : html`<p class="remark">
              This token may not see backups. That needs the permission <code>metrics</code>.
            </p>`
      }
      ${inventory === null ? nothing : summaryView(inventory)}
    </section>
    ${inventory === null ? nothing : contentView(inventory, redraw)}
  </div>`;
}

function continuousState() {
  return state.backups?.continuous;
}

/** @param {Inventory} inventory */
function sourcesIn(inventory) {
  const branch = continuousState()?.branch_number ?? null;
  return sourcesOf(inventory, state.cluster?.cluster_id ?? "", branch);
}

/** @param {Inventory} inventory */
function summaryView(inventory) {
  const { target, backups, continuous: stored } = inventory;
  if (target === null) {
    const settings = "FLOTILLA_BACKUP_TARGET=/mnt/backups FLOTILLA_BACKUP_CONTINUOUS=true";
    return html`<p>
        <strong>This node takes no backups.</strong> Start all nodes with a target: a directory that
        they share, or <code>s3://bucket/path</code>. They then take a full backup every day. With
        the second setting, you can also restore any moment of the last week.
      </p>
      ${commandBox("Settings for backups", `export ${settings}`)}
      <p class="hint">
        <code>flotilla backup</code> takes one backup by hand, and
        <code>flotilla backups</code> lists those in any directory or bucket.
      </p>`;
  }
  const { schedule, failures_in_row: failures, last_failure } = state.backups ?? {};
  const continuous = continuousState();
  const waiting = continuous?.waiting;
  const problems = [
    ...(failures ? [`The last backup has failed: ${last_failure?.reason}`] : []),
    ...(waiting && waiting !== takingBase ? [`Continuous backup waits: ${waiting}`] : []),
    ...(stored?.problems ?? []).map((problem) => `Damage: ${problem}`),
  ];
  const rest = problems.length - problemsMax;
  const own = sourcesIn(inventory).flatMap(({ histories }) => histories.filter((it) => it.isOwn));
  const newestMs = Math.max(Date.parse(continuous?.point_at ?? "") || 0, ...own.flatMap(bordersOf));
  const newest = newestMs > 0 ? localText(newestMs) : "none";
  const lacksBase = waiting === takingBase && reading.readAtMs - newestMs > recentMs;
  const facts = [
    ["Target", html`<code>${nameView(target)}</code>`],
    [
      "Full backups",
      schedule ? `every ${lengthText(schedule.interval_ms).replace(/^1 d$/, "day")}` : "–",
    ],
    [
      "Continuous backup",
      continuous ? `keeps ${plural(continuous.days, "day")}` : state.backups ? "off" : "–",
    ],
    ...(continuous ? [["Newest moment", newest]] : []),
  ];
  return html`<dl class="backup-facts">
      ${facts.map(
        ([name, fact]) =>
          html`<div>
            <dt>${name}</dt>
            <dd>${fact}</dd>
          </div>`,
      )}
    </dl>
    ${problems.slice(0, problemsMax).map((problem) => html`<p class="remark bad">${problem}</p>`)}
    ${lacksBase ? html`<p class="remark">Continuous backup is taking a full backup as its base.</p>` : nothing}
    ${rest > 0 ? html`<p><code>flotilla backups</code> lists ${rest} more problems.</p>` : nothing}
    ${backups.length === 0 ? html`<p class="remark">The target has no backup yet.</p>` : nothing}
    ${
      state.backups && !continuous
        ? html`<p class="remark">
            To restore any moment, and not only full backups, start all nodes with
            <code>--backup-continuous</code> or <code>FLOTILLA_BACKUP_CONTINUOUS=true</code>.
          </p>`
        : nothing
    }`;
}

/**
 * @param {Inventory} inventory
 * @param {() => void} redraw
 */
function contentView(inventory, redraw) {
  const { target, backups, suggested } = inventory;
  if (target === null || backups.length === 0) {
    return nothing;
  }
  const sources = sourcesIn(inventory);
  const rows = backups.slice(-rowsMax).reverse();
  const notes = new Map([[suggested[1], "It has far more keys than the newer ones."]]);
  if (suggested[0] !== rows[0]?.target) {
    notes.set(suggested[0], "It is the newest with data.");
  }
  const heads = ["taken", "cluster", "keys", "size", "state", "restore"];
  return html`${sources.length === 0 ? nothing : pickerView({ target, sources, nowMs: reading.readAtMs }, redraw)}
    <section aria-labelledby="stored-title">
      <h2 id="stored-title">Full backups</h2>
      ${recordTable(
        "Full backups",
        heads,
        rows.map((backup) => cellsOf(backup, notes.get(backup.target) ?? backup.reason, redraw)),
      )}
      ${
        backups.length > rows.length
          ? html`<p class="row">
              <span class="hint">The newest ${rows.length} of ${formatCount(backups.length)}.</span>
              <button class="quiet" @click=${() => ((rowsMax *= 3), redraw())}>Show more</button>
            </p>`
          : nothing
      }
    </section>`;
}

/**
 * @param {Stored} backup
 * @param {string | null} note
 * @param {() => void} redraw
 */
function cellsOf(backup, note, redraw) {
  const { target, cluster_id: id, key_count: keys, size_bytes: bytes } = backup;
  const atMs = Date.parse(backup.taken_at ?? "");
  const time = atMs >= 0 ? localText(atMs) : "unknown";
  const levels = { complete: "good", unfinished: "warn", damaged: "bad", unreadable: "bad" };
  const level = levels[backup.state] ?? "bad";
  const pick = () => {
    choose({ atMs, backup });
    document.getElementById("moment-title")?.focus();
    redraw();
  };
  return [
    html`${time}<small class="below">${nameView(target.split("/").at(-1) ?? "")}</small>`,
    id === null ? "–" : id === state.cluster?.cluster_id ? "this one" : shortId(id),
    keys === null ? "–" : formatCount(keys),
    bytes === null ? "–" : formatBytes(bytes),
    html`<span class=${level}>${backup.state}</span>${backup.encrypted ? ", encrypted" : ""}
      ${note === null ? nothing : html`<small class="below">${note}</small>`}`,
    backup.state === "complete" && atMs >= 0
      ? html`<button class="quiet" aria-label="Choose the backup of ${time}" @click=${pick}>
          Choose
        </button>`
      : "–",
  ];
}
