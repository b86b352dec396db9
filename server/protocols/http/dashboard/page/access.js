import { html, nothing } from "lit-html";
import { getJson, may } from "./api.js";
import { formatBytes, formatCount } from "./format.js";
import { Reading } from "./reading.js";
import { state } from "./state.js";
import { usageView } from "./usage.js";
import { nameView, recordTable, textField } from "./widgets.js";

/** @import { Access, Role, User } from "./api.js" */

const refreshMs = 5000;
const rowsMax = 100;
/** A token that expires within this time is marked. */
const soonMs = 7 * 86_400_000;

/** @type {Reading<[{ users: User[] }, { roles: Role[] }]>} */
const reading = new Reading(
  () => Promise.all([getJson("/v1/users"), getJson("/v1/roles")]),
  () => refreshMs,
);
const userHeads = ["user", "roles", "tokens", "login rules", "limit per node"];
let filter = "";

/**
 * The rights of the page's own token and, for an administrator, all users and roles.
 *
 * @param {() => void} redraw
 */
export function accessView(redraw) {
  const { access } = state;
  const isAllowed = may(access, "admin");
  const answer = isAllowed ? reading.follow(redraw) : null;
  const [{ users }, { roles }] = answer ?? [{ users: [] }, { roles: [] }];
  const fits = (/** @type {string} */ name) => name.toLowerCase().includes(filter.toLowerCase());
  const userRows = users.filter((it) => [it.name, ...it.roles].some(fits));
  const roleRows = roles.filter(({ name }) => fits(name));
  return html`<div class="sections">
    ${access?.is_on ? ownAccess(access) : accessIsOff()}
    ${access?.is_on && may(access, "metrics") ? usageView(redraw) : nothing}
    <section aria-labelledby="users-title">
      <div class="section-top">
        <div>
          <h2 id="users-title">Users</h2>
          <p class="hint">
            To change them, use <code>flotilla user</code>, <code>flotilla token</code> and
            <code>flotilla login</code>.
          </p>
        </div>
        ${
          users.length === 0
            ? nothing
            : textField("Find a user or role", filter, (text) => ((filter = text), redraw()))
        }
      </div>
      ${
        isAllowed
          ? reading.status("the users and roles")
          : html`<p class="remark">
              This token may not see users and roles. That needs the permission <code>admin</code>.
            </p>`
      }
      ${answer === null ? nothing : list("Users", userHeads, userRows, userCells)}
    </section>
    ${
      answer === null
        ? nothing
        : html`<section aria-labelledby="roles-title">
            <div>
              <h2 id="roles-title">Roles</h2>
              <p class="hint">
                The built-in role <code>admin</code> allows everything. To change the others, use
                <code>flotilla role</code>.
              </p>
            </div>
            ${list("Roles", ["role", "allows", "users"], roleRows, ({ name, grants }) => [
              nameView(name),
              grantsView(grants),
              formatCount(users.filter((user) => user.roles.includes(name)).length),
            ])}
          </section>`
    }
  </div>`;
}

function accessIsOff() {
  return html`<section aria-labelledby="own-title">
    <h2 id="own-title">Access control is off</h2>
    <p>
      Everybody who reaches a node may do everything. To turn it on, give the nodes
      <code>--tls-dir</code> and <code>--bootstrap-token-file</code>, as docs/security.md describes.
    </p>
  </section>`;
}

/** @param {Access} access */
function ownAccess({ user, roles, grants }) {
  return html`<section aria-labelledby="own-title">
    <h2 id="own-title">Your access</h2>
    ${recordTable(
      "Your access",
      ["user", "roles", "allows"],
      [
        [
          user === null ? "none (a token from a file)" : nameView(user),
          namesView(roles),
          grantsView(grants),
        ],
      ],
    )}
  </section>`;
}

/**
 * @template {{ name: string }} T
 * @param {string} label
 * @param {string[]} heads
 * @param {T[]} items
 * @param {(item: T) => unknown[]} cellsOf
 */
function list(label, heads, items, cellsOf) {
  if (items.length === 0) {
    const text = `There are no ${filter === "" ? "" : "such "}${label.toLowerCase()}.`;
    return html`<p class="remark">${text}</p>`;
  }
  const shown = items.toSorted((a, b) => a.name.localeCompare(b.name)).slice(0, rowsMax);
  const rest = `These are ${rowsMax} of ${formatCount(items.length)}. Find the others by name.`;
  return html`${recordTable(label, heads, shown.map(cellsOf))}
  ${items.length > rowsMax ? html`<p class="hint">${rest}</p>` : nothing}`;
}

/** @param {User} user */
function userCells({ name, roles, tokens, logins = [], limit }) {
  return [
    nameView(name),
    namesView(roles),
    tokens.length === 0 ? html`<span class="hint">none</span>` : tokens.map(tokenView),
    logins.length === 0 ? html`<span class="hint">none</span>` : logins.map(loginView),
    limit ? limitView(limit) : html`<span class="hint">none</span>`,
  ];
}

/** @param {NonNullable<User["logins"]>[number]} rule */
function loginView({ id, issuer, claims }) {
  return html`<div class="grant">
    no. ${id} ${namesView([issuer])}
    ${claims.map(({ name, value }) => html`<code>${nameView(`${name}=${value}`)}</code> `)}
  </div>`;
}

/** @param {NonNullable<User["limit"]>} limit */
function limitView({ operations, bytes }) {
  return [
    operations === null ? nothing : html`<div>${formatCount(operations)} operations/s</div>`,
    bytes === null ? nothing : html`<div>${formatBytes(bytes)}/s</div>`,
  ];
}

/** @param {User["tokens"][number]} token */
function tokenView({ id, expires_at: expiresAt }) {
  const leftMs = expiresAt === null ? Infinity : Date.parse(expiresAt) - Date.now();
  const time = new Date(expiresAt ?? 0).toLocaleString("en-GB", {
    dateStyle: "medium",
    timeStyle: "short",
  });
  const end =
    expiresAt === null ? "never expires" : `${leftMs > 0 ? "expires" : "expired"} ${time}`;
  const level = leftMs <= 0 ? "bad" : leftMs < soonMs ? "warn" : "hint";
  return html`<div>no. ${id} <span class=${level}>${end}</span></div>`;
}

/** @param {readonly string[]} names */
function namesView(names) {
  return names.length === 0
    ? html`<span class="hint">none</span>`
    : names.map((name) => html`<span class="word-tag">${nameView(name)}</span> `);
}

/** @param {Access["grants"]} grants */
function grantsView(grants) {
  return grants.length === 0
    ? html`<span class="hint">nothing</span>`
    : grants.map(
        ({ prefix, permissions }) =>
          html`<div class="grant">
            ${namesView(permissions)}
            <span class="hint">${prefix === "" ? "everywhere" : "for the prefix"}</span>
            ${prefix === "" ? nothing : html`<code>${nameView(prefix)}</code>`}
          </div>`,
      );
}
