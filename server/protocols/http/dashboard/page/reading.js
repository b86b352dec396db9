import { html, nothing } from "lit-html";
import { ApiError } from "./api.js";
import { formatTime } from "./format.js";
import { state } from "./state.js";
import { sentenceView } from "./widgets.js";

/** An answer is called old if the next one is overdue by this time. */
const lateMs = 4000;

/**
 * An answer that only one view needs. It is read again only while that view is drawn.
 *
 * @template T
 */
export class Reading {
  /**
   * The last answer. It stays after a failure, but not after a refusal.
   *
   * @type {T | null}
   */
  value = null;
  complaint = "";
  readAtMs = 0;
  #dueMs = 0;
  #isBusy = false;
  /** The permissions with which the node has refused the request. */
  #refused = "";
  #read;
  #pauseMs;

  /**
   * @param {() => Promise<T>} read
   * @param {(value: T | null) => number} pauseMs the time until the next reading
   */
  constructor(read, pauseMs) {
    this.#read = read;
    this.#pauseMs = pauseMs;
  }

  /**
   * Begins a reading if one is due, and returns the last answer.
   *
   * @param {() => void} redraw
   */
  follow(redraw) {
    const access = JSON.stringify(state.access);
    if (!this.#isBusy && performance.now() >= this.#dueMs && this.#refused !== access) {
      void this.#renew(access).then(redraw);
    }
    return this.value;
  }

  /** Makes the next reading due at once. */
  expire() {
    this.#dueMs = performance.now();
  }

  /**
   * Says that the first answer is awaited, or why the last reading has failed.
   *
   * @param {string} subject
   */
  status(subject) {
    const time = formatTime(new Date(this.readAtMs).toISOString());
    const age = this.value === null ? "" : `This is the state of ${time}.`;
    if (this.complaint === "") {
      return this.value === null || performance.now() > this.#dueMs + lateMs
        ? html`<p class="hint" role="status">Asking the node … ${age}</p>`
        : nothing;
    }
    return html`<p class="remark bad" role="alert">
      Cannot read ${subject}: ${sentenceView(this.complaint.replace(/\.$/, ""))}. ${age}
    </p>`;
  }

  /** @param {string} access */
  async #renew(access) {
    this.#isBusy = true;
    try {
      this.value = await this.#read();
      this.readAtMs = Date.now();
      this.complaint = "";
    } catch (error) {
      this.complaint = error instanceof ApiError ? error.message : "the node does not answer";
      // Nodes count refused requests, and operators are alerted when there are many.
      if (error instanceof ApiError && [401, 403].includes(error.status)) {
        this.#refused = access;
        this.value = null;
      }
    }
    this.#dueMs = performance.now() + this.#pauseMs(this.value);
    this.#isBusy = false;
  }
}
