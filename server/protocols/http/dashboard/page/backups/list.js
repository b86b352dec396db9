import { html, nothing } from "lit-html";
import { getJson } from "../api.js";
import { formatBytes, formatCount } from "../format.js";
import { state } from "../state.js";
import { periodsView } from "./periods.js";

/**
 * @typedef {{ target: string, state: string, reason: string | null, taken_at: string | null,
 *   cluster_id: string | null, key_count: number | null, size_bytes: number | null,
 *   encrypted: boolean | null }} Stored
 * @typedef {{ target: string | null, backups: Stored[], suggested: string[],
 *   continuous?: import("./periods.js").Continuous }} Inventory
 */

/** Each reading costs requests to the target. */
const refreshMs = 15_000;

/** @type {Inventory | null} */
let inventory = null;
let isReading = false;
let complaint = "";

/**
 * The backups in the target of this node, newest first.
 *
 * @param {() => void} redraw
 */
export function backupsView(redraw) {
  if (!isReading) {
    isReading = true;
    void getJson("/v1/backups/stored")
      .then(
        (answer) => {
          inventory = /** @type {Inventory} */ (answer);
          complaint = "";
        },
        (error) => {
          inventory = null;
          complaint = error.message;
        },
      )
      .finally(() => {
        setTimeout(() => (isReading = false), refreshMs);
        redraw();
      });
  }
  return html`<section>
    <h2>Backups</h2>
    ${
      inventory === null
        ? html`<p role="status">${complaint === "" ? "Asking the node …" : complaint}</p>`
        : content(inventory)
    }
  </section>`;
}

/** @param {Inventory} inventory */
function content({ target, backups, suggested, continuous }) {
  if (target === null) {
    return html`<p>
      This node takes no backups. Give the nodes <code>--backup-target</code>, or list another
      target with <code>flotilla backups TARGET</code>.
    </p>`;
  }
  if (backups.length === 0) {
    return html`<p>There is no backup in <code>${target}</code> yet.</p>`;
  }
  return html`${continuous ? periodsView(continuous) : nothing}
    <p>To restore one of these, run <code>flotilla restore</code> with its target.</p>
    <div class="scroll" tabindex="0" role="group" aria-label="Backups">
      <table>
        <thead>
          <tr>
            <th scope="col">taken</th>
            <th scope="col">cluster</th>
            <th scope="col" class="number">keys</th>
            <th scope="col" class="number">size</th>
            <th scope="col">state</th>
            <th scope="col">target</th>
          </tr>
        </thead>
        <tbody>
          ${[...backups].reverse().map((each) => row(each, suggested.indexOf(each.target)))}
        </tbody>
      </table>
    </div>`;
}

/**
 * @param {Stored} backup
 * @param {number} rank the place among the suggested backups, or -1
 */
function row(backup, rank) {
  const { taken_at, cluster_id, key_count, size_bytes, reason } = backup;
  const isOwn = cluster_id === state.cluster?.cluster_id;
  const notes = [
    ...(backup.encrypted === true ? ["encrypted"] : []),
    ...(rank < 0 ? [] : [rank === 0 ? "newest with data" : "far more data"]),
  ];
  return html`<tr>
    <th scope="row">${taken_at?.replace(/\.\d+Z$/, "Z") ?? "–"}</th>
    <td>${cluster_id?.slice(0, 12) ?? "–"}${isOwn ? " (this one)" : ""}</td>
    <td class="number">${key_count === null ? "–" : formatCount(key_count)}</td>
    <td class="number">${size_bytes === null ? "–" : formatBytes(size_bytes)}</td>
    <td>
      ${reason === null ? (key_count === 0 ? "empty" : backup.state) : html`<span class="badge bad">${backup.state}</span>`}
      ${notes.map((note) => html`<span class="chip">${note}</span> `)}
    </td>
    <td><code>${backup.target}</code>${reason === null ? nothing : html`<br />${reason}`}</td>
  </tr>`;
}
