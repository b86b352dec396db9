import { html, nothing, render } from "lit-html";
import { useToken } from "./state.js";

/**
 * Asks a question and resolves to whether the user agrees. Escape means no, and so does Enter,
 * which may still be held from the button that has asked.
 *
 * @param {string} question
 * @param {string} verb what the button says
 * @returns {Promise<boolean>}
 */
export function confirm(question, verb) {
  return open(question, verb, true);
}

/**
 * Shows a sentence until the user closes it.
 *
 * @param {string} sentence
 */
export function tell(sentence) {
  return open(sentence, "Close", false);
}

/**
 * @param {string} text
 * @param {string} verb
 * @param {boolean} canCancel
 * @returns {Promise<boolean>}
 */
function open(text, verb, canCancel) {
  const dialog = document.createElement("dialog");
  dialog.setAttribute("aria-labelledby", "dialog-text");
  render(
    html`<form method="dialog">
      <p id="dialog-text">${text}</p>
      <div class="row">
        ${canCancel ? html`<button value="no" class="quiet" autofocus>Cancel</button>` : nothing}
        <button value="yes" ?autofocus=${!canCancel}>${verb}</button>
      </div>
    </form>`,
    dialog,
  );
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    });
  });
}

/**
 * Asks for a token.
 *
 * @param {string} refusal why the current token is not accepted; empty if there is no token
 */
export function signIn(refusal) {
  return html`<section class="sign-in" aria-labelledby="sign-in-title">
    <h2 id="sign-in-title">Sign in</h2>
    <form
      class="edit"
      @submit=${(/** @type {SubmitEvent} */ event) => {
        event.preventDefault();
        const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
        useToken(String(data.get("token")).trim());
      }}
    >
      <label>
        Token
        <input name="token" type="password" required autocomplete="off" />
      </label>
      <p class="bad" role="status">${refusal}</p>
      <button>Sign in</button>
    </form>
    <p class="hint">
      An administrator creates tokens: <code>flotilla token create NAME</code>. This tab forgets
      yours when you close it.
    </p>
  </section>`;
}
