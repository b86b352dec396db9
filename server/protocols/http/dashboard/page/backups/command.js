import { html, nothing } from "lit-html";
import { state } from "../state.js";
import { commandBox, ownEndpoint, shellWord, textField } from "../widgets.js";

/**
 * A state that can be restored. `history` is null for a full backup, which `target` then names.
 *
 * @typedef {{ target: string, atMs: number, history: string | null, clusterId: string,
 *   isOwn: boolean, isEncrypted: boolean }} Point
 */

const kinds = {
  missing: ["Bring back missing keys", "Keys that exist now stay as they are."],
  exact: ["Undo all changes of a prefix", "Overwrites changed keys, deletes new ones."],
  namespace: ["Restore a namespace", "It gets a new name, beside the present one."],
  whole: ["Fill a new cluster", "Restores everything into an empty cluster."],
};
/** @type {keyof typeof kinds} */
let kind = "missing";
const typed = { prefix: "", namespace: "", as: "", endpoints: "", keyFile: "", tokenFile: "" };

/**
 * Asks what to restore, and shows the commands for it.
 *
 * @param {Point} point
 * @param {() => void} redraw
 */
export function commandView(point, redraw) {
  /** @type {(label: string, name: keyof typeof typed, placeholder: string) => unknown} */
  const field = (label, name, placeholder) =>
    textField(label, typed[name], (text) => ((typed[name] = text), redraw()), placeholder);
  const fields = {
    missing: field("Prefix", "prefix", "all keys"),
    exact: field("Prefix", "prefix", "such as orders/"),
    namespace: html`${field("Namespace", "namespace", "such as shop")}
    ${field("New name", "as", `${typed.namespace || "shop"}-before`)}`,
    whole: field("Address of the new cluster", "endpoints", "such as host:8080"),
  };
  const lack = lackOf();
  const command = commandOf(point);
  return html`<div class="restore">
    <fieldset>
      <legend>What to restore</legend>
      ${Object.entries(kinds).map(
        ([id, [title, hint]]) =>
          html`<label>
            <input
              type="radio"
              name="kind"
              .checked=${id === kind}
              @change=${() => ((kind = /** @type {typeof kind} */ (id)), redraw())}
            />
            <span>${title}<small class="below">${hint}</small></span>
          </label>`,
      )}
    </fieldset>
    <div class="restore-commands">
      <div class="field-row">
        ${fields[kind]}
        ${point.isEncrypted ? field("File with the backup key", "keyFile", "$FLOTILLA_BACKUP_KEY_FILE") : nothing}
        ${state.access?.is_on ? field("File with an admin's token", "tokenFile", "that of your context") : nothing}
      </div>
      ${
        point.isOwn || kind === "whole"
          ? nothing
          : html`<p class="remark warn">
              This writes the keys of another cluster or branch into this cluster.
            </p>`
      }
      ${
        lack === null
          ? html`<h3>1. See what would happen</h3>
              ${commandBox("Dry run", `${command} --dry-run`)}
              <h3>2. Restore</h3>
              ${commandBox("Restore", command)}
              <p class="hint">${adviceFor(point)}</p>`
          : html`<p class="remark">Enter ${lack} to get the command.</p>`
      }
    </div>
  </div>`;
}

function lackOf() {
  const lacks = {
    missing: null,
    exact: typed.prefix === "" ? "a prefix" : null,
    namespace: typed.namespace.trim() === "" ? "the name of the namespace" : null,
    whole: typed.endpoints.trim() === "" ? "the address of the new cluster" : null,
  };
  return lacks[kind];
}

/**
 * Options have the form `--name=value`, because a value may begin with a hyphen.
 *
 * @param {Point} point
 */
function commandOf({ target, atMs, history, clusterId, isOwn, isEncrypted }) {
  const [prefix, namespace] = [`--prefix=${shellWord(typed.prefix)}`, typed.namespace.trim()];
  const newName = typed.as.trim() || `${namespace}-before`;
  const selections = {
    missing: `${prefix} --on-conflict=skip`,
    exact: `${prefix} --exact`,
    namespace: `--namespace=${shellWord(namespace)} --as=${shellWord(newName)}`,
    whole: "",
  };
  const cluster = history ?? (kind === "exact" && !isOwn ? clusterId : null);
  const words = [
    `flotilla restore ${shellWord(target)}`,
    history === null ? "" : `--at=${new Date(atMs).toISOString()}`,
    cluster === null ? "" : `--cluster=${shellWord(cluster)}`,
    selections[kind],
    `--endpoints=${shellWord(kind === "whole" ? typed.endpoints.trim() : ownEndpoint())}`,
    isEncrypted ? fileOption("--key-file=", typed.keyFile) : "",
    state.access?.is_on ? fileOption("--token=@", typed.tokenFile) : "",
  ];
  return words.filter((word) => word !== "").join(" ");
}

/**
 * A shell does not replace `~` inside an option.
 *
 * @param {string} option
 * @param {string} text
 */
function fileOption(option, text) {
  const path = text.trim();
  const word = path.startsWith("~/") ? `"$HOME"${shellWord(path.slice(1))}` : shellWord(path);
  return path === "" ? "" : `${option}${word}`;
}

/** @param {Point} point */
function adviceFor({ target }) {
  const needs = target.startsWith("s3://")
    ? "with the AWS variables for this bucket"
    : "on a machine that has this directory";
  const stop = kind === "exact" ? " First stop the programs that write this prefix." : "";
  return `The page restores nothing by itself. Run the commands ${needs}.${stop}`;
}
