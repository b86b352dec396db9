import { html } from "lit-html";
import { formatBytes, formatCount } from "./format.js";
import { addressOf, homeOf } from "./keys/place.js";

/** @import { Namespace } from "./api.js" */

/** @param {readonly Namespace[]} namespaces */
export function namespaceTable(namespaces) {
  return html`
    <h2 id="namespaces-title">Namespaces</h2>
    <div class="scroll" tabindex="0" role="group" aria-label="Table of namespaces">
      <table>
        <thead>
          <tr>
            <th scope="col">namespace</th>
            <th scope="col">state</th>
            ${["shard", "revision", "keys", "leases", "used", "quota"].map((name) => html`<th scope="col" class="number">${name}</th>`)}
          </tr>
        </thead>
        <tbody>
          ${namespaces.map(row)}
        </tbody>
      </table>
    </div>
  `;
}

/** @param {Namespace} namespace */
function row({ name, state, shard, revision, key_count, lease_count, used_bytes, quota_bytes }) {
  const used = used_bytes === null ? "–" : formatBytes(used_bytes);
  return html`<tr>
    <th scope="row"><a href=${addressOf(homeOf(name))}>${name}</a></th>
    <td>${state === "unavailable" ? html`<span class="badge bad">${state}</span>` : state}</td>
    <td class="number">${shard}</td>
    <td class="number">${revision ?? "–"}</td>
    <td class="number">${key_count === null ? "–" : formatCount(key_count)}</td>
    <td class="number">${lease_count === null ? "–" : formatCount(lease_count)}</td>
    <td class="number">${used}</td>
    <td class="number">${formatBytes(quota_bytes)}</td>
  </tr>`;
}
