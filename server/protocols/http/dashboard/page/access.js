import { html } from "lit-html";

/** The users and their roles. */
export function accessView() {
  return html`<section><h2>Users</h2></section>`;
}
