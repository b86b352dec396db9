import { html, nothing } from "lit-html";
import { ApiError, getJson, keyPath, may } from "./api.js";
import { formatCount, formatTime } from "./format.js";
import { Reading } from "./reading.js";
import { state } from "./state.js";
import { nameView, recordTable, textField } from "./widgets.js";

/**
 * @import { KeyName } from "./api.js"
 * @import { Lock } from "./locks.js"
 *
 * @typedef {{ jobs: number, isLonger: boolean, workers: string[],
 *   numbers: Numbers | null, failures: Failures | null }} Count
 * @typedef {{ waiting: number, delayed: number, taken: number, more: boolean }} Numbers
 * @typedef {{ items: (KeyName & { attempts: number, last_error?: string })[],
 *   more: boolean }} Failures
 */

/** A count stops after some pages, so its cost is bounded however long the queue is. */
const countMax = 1000;
const pagesMax = 10;
const refreshMs = { short: 10_000, long: 60_000 };
/** Numbers of queues that the address may name, and that the page finds by itself. */
const namedMax = 6;
const foundMax = 4;
/** Numbers of locks whose key the page looks for until it is loaded again. */
const examinedMax = { all: 30, ofPrefix: 3 };
const workersMax = 3;

/**
 * The locks whose key the page has looked for.
 *
 * @type {{ key: string, prefix: string, isClaim: boolean }[]}
 */
const examined = [];
/** @type {Map<string, Reading<Count>>} */
let counts = new Map();
let isExamining = false;
let typed = "";

/**
 * The lengths of the queues that the address names, and of those from which workers have a job.
 * The cluster has no list of queues: any prefix can be one.
 *
 * @param {Lock[]} locks
 * @param {() => void} redraw
 */
export function queuesView(locks, redraw) {
  void examine(locks, redraw);
  const named = namedQueues();
  const prefixes = [...new Set([...foundQueues(), ...named])];
  counts = new Map(prefixes.map((prefix) => [prefix, counts.get(prefix) ?? countOf(prefix)]));
  const add = (/** @type {Event} */ event) => {
    event.preventDefault();
    counts.get(typed)?.expire();
    nameQueues([...named.filter((each) => each !== typed), typed].slice(-namedMax));
    typed = "";
    redraw();
  };
  const rows = [...counts].map(([prefix, reading]) => [
    nameView(prefix),
    ...cellsOf(prefix, reading, redraw),
    named.includes(prefix)
      ? html`<span class="hint">you asked</span>
          <button
            class="quiet"
            aria-label="Hide ${prefix}"
            @click=${() => nameQueues(named.filter((each) => each !== prefix))}
          >
            Hide
          </button>`
      : html`<span class="hint">a job was taken</span>`,
  ]);
  return html`<section aria-labelledby="queues-title">
    <div class="section-top">
      <div>
        <h2 id="queues-title">Queues</h2>
        <p class="hint">
          A queue is a prefix, and its keys are the jobs. A taken job is also a lock above. To see
          dead letters, enter their prefix.
        </p>
      </div>
      <form class="field-row" @submit=${add}>
        ${textField("Prefix of a queue", typed, (text) => ((typed = text), redraw()), "{mail}jobs/")}
        <button class="quiet" ?disabled=${typed === ""}>Count</button>
      </form>
    </div>
    ${
      rows.length === 0
        ? html`<p class="remark">
            The cluster keeps no list of queues. Enter a prefix to count its jobs.
            ${may(state.access, "lock") ? "A queue also appears while a worker has one of them." : ""}
          </p>`
        : recordTable(
            "Queues",
            [
              "queue",
              "jobs",
              "waiting",
              "delayed",
              "taken",
              "workers",
              "counted at",
              "shown because",
            ],
            rows,
          )
    }
    ${[...counts].map(([prefix, { value }]) => failuresView(prefix, value?.failures ?? null))}
  </section>`;
}

/**
 * The jobs with failed attempts. Below the prefix of dead letters, these are all keys.
 *
 * @param {string} prefix
 * @param {Failures | null} failures
 */
function failuresView(prefix, failures) {
  const rows = (failures?.items ?? [])
    .filter(({ attempts }) => attempts > 0)
    .map(({ key, key64, attempts, last_error: error }) => [
      key === undefined ? html`${key64} <small>in base64url</small>` : nameView(key),
      formatCount(attempts),
      nameView(error ?? "–"),
    ]);
  return rows.length === 0
    ? nothing
    : html`<h3>Failed jobs in ${nameView(prefix)}</h3>
        ${recordTable("Failed jobs", ["job", "attempts", "last error"], rows)}
        ${failures?.more ? html`<p class="hint">Only the first jobs of this prefix were read.</p>` : nothing}`;
}

function namedQueues() {
  const named = new URLSearchParams(location.hash.split("?")[1]).getAll("queue");
  return named.filter((prefix) => prefix !== "").slice(0, namedMax);
}

/** @param {string[]} prefixes */
function nameQueues(prefixes) {
  const query = String(new URLSearchParams(prefixes.map((prefix) => ["queue", prefix])));
  location.hash = query === "" ? "#/locks" : `#/locks?${query}`;
}

function foundQueues() {
  return examined.filter(({ isClaim }) => isClaim).map(({ prefix }) => prefix);
}

/**
 * Looks for one more queue. The claim of a job is a lock with the name of an existing key.
 *
 * @param {Lock[]} locks
 * @param {() => void} redraw
 */
async function examine(locks, redraw) {
  if (isExamining || examined.length >= examinedMax.all || foundQueues().length >= foundMax) {
    return;
  }
  const [next] = locks.flatMap(({ key = "" }) => {
    const prefix = /^.*[/:}]/s.exec(key)?.[0] ?? "";
    const tried = examined.filter((it) => it.prefix === prefix);
    const isOpen =
      tried.length < examinedMax.ofPrefix && !tried.some((it) => it.isClaim || it.key === key);
    return prefix !== "" && isOpen && may(state.access, "read", prefix) ? [{ key, prefix }] : [];
  });
  if (next !== undefined) {
    isExamining = true;
    const page = await pageOf("/v1/kv?keys_only=1&", next.key, 1).catch(() => null);
    examined.push({ ...next, isClaim: page?.items[0]?.key === next.key });
    isExamining = false;
    redraw();
  }
}

/**
 * @param {string} route
 * @param {string} prefix
 * @param {number} limit
 * @returns {Promise<{ items: (KeyName & Partial<Lock>)[], more: boolean }>}
 */
async function pageOf(route, prefix, limit) {
  const path = `${route}prefix=${encodeURIComponent(prefix)}`;
  // An operator may have lowered the highest limit.
  return getJson(`${path}&limit=${limit}`).catch((error) =>
    error instanceof ApiError && error.status === 400 ? getJson(path) : Promise.reject(error),
  );
}

/**
 * @param {string} prefix
 * @returns {Promise<Numbers>}
 */
async function numbersOf(prefix) {
  const sum = { waiting: 0, delayed: 0, taken: 0, more: true };
  for (let pages = 0, query = ""; sum.more && pages < pagesMax; pages++) {
    /** @type {Numbers & { next_cursor?: string }} */
    const page = await getJson(keyPath({ key: prefix }, query, "/v1/queues"));
    sum.waiting += page.waiting;
    sum.delayed += page.delayed;
    sum.taken += page.taken;
    sum.more = page.more;
    query = `cursor=${page.next_cursor}`;
  }
  return sum;
}

/**
 * @param {string} prefix
 * @returns {Reading<Count>}
 */
function countOf(prefix) {
  const read = async () => {
    const mayLock = may(state.access, "lock", prefix);
    const [keys, locks, numbers, failures] = await Promise.all([
      pageOf("/v1/kv?keys_only=1&", prefix, countMax),
      mayLock ? pageOf("/v1/locks?", prefix, countMax) : null,
      mayLock ? numbersOf(prefix) : null,
      mayLock
        ? /** @type {Promise<Failures>} */ (
            getJson(keyPath({ key: prefix }, "jobs=true", "/v1/queues"))
          )
        : null,
    ]);
    const idOf = (/** @type {KeyName} */ { key, key64 }) => JSON.stringify([key, key64]);
    const jobs = new Set(keys.items.map(idOf));
    const claims = (locks?.items ?? []).filter((lock) => jobs.has(idOf(lock)));
    const owners = claims.flatMap(({ holder }) => holder?.owner ?? []);
    return {
      jobs: numbers ? numbers.waiting + numbers.delayed + numbers.taken : jobs.size,
      isLonger: (numbers ?? keys).more,
      numbers,
      failures,
      workers: [...new Set(owners)],
    };
  };
  return new Reading(read, (count) =>
    (count?.jobs ?? 0) >= countMax ? refreshMs.long : refreshMs.short,
  );
}

/**
 * @param {string} prefix
 * @param {Reading<Count>} reading
 * @param {() => void} redraw
 */
function cellsOf(prefix, reading, redraw) {
  const unknown = ["–", "–", "–", "–", "–"];
  if (!may(state.access, "read", prefix)) {
    return ["This token may not read these keys.", ...unknown];
  }
  const count = reading.follow(redraw);
  if (count === null || reading.complaint !== "") {
    const problem = html`<span class="bad">Unknown: ${reading.complaint}</span>`;
    return [reading.complaint === "" ? "Counting …" : problem, ...unknown];
  }
  const { jobs, isLonger, workers, numbers } = count;
  const more = isLonger ? " or more" : "";
  const rest = workers.length - workersMax;
  const names = html`${workers.slice(0, workersMax).map((each, at) => [at > 0 ? ", " : "", nameView(each)])}
  ${rest > 0 ? html`<small>and ${formatCount(rest)} more</small>` : nothing}`;
  return [
    html`<strong>${formatCount(jobs)}</strong>${more}`,
    ...[numbers?.waiting, numbers?.delayed].map((each) =>
      each === undefined ? "–" : `${formatCount(each)}${more}`,
    ),
    numbers === null
      ? html`<span class="hint">needs the permission <code>lock</code></span>`
      : `${formatCount(numbers.taken)}${more}`,
    workers.length === 0 ? "–" : names,
    formatTime(new Date(reading.readAtMs).toISOString()),
  ];
}
