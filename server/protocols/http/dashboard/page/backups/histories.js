/**
 * @import { Inventory, Stored } from "../api.js"
 *
 * @typedef {{ fromMs: number, untilMs: number }} Span
 * @typedef {{ atMs: number, backup: Stored }} Base
 * @typedef {{ name: string, clusterId: string, isBranch: boolean, isOwn: boolean,
 *   periods: Span[], gaps: Span[] }} History `name` is its text in `--cluster`
 * @typedef {{ id: string, isOwn: boolean, bases: Base[], histories: History[] }} Source
 *   a cluster that has written to the target
 * @typedef {{ atMs: number, history: string } | { atMs: number, backup: Stored }} Choice
 */

/** @param {string} clusterId */
export function shortId(clusterId) {
  return clusterId.slice(0, 12);
}

/**
 * Sorts the content of a target by cluster and history. The page's own ones come first, and then
 * the newest.
 *
 * @param {Inventory} inventory
 * @param {string} ownId
 * @param {number | null} ownBranch
 * @returns {Source[]}
 */
export function sourcesOf({ backups, continuous }, ownId, ownBranch) {
  const periods = continuous?.periods ?? [];
  const complete = backups.filter(({ state }) => state === "complete");
  const ids = [...complete, ...periods].flatMap(({ cluster_id: id }) => id ?? []).reverse();
  return [...new Set(ids)]
    .map((id) => {
      const groups = Map.groupBy(
        periods.filter(({ cluster_id }) => cluster_id === id),
        ({ history }) => (history === id ? shortId(id) : history),
      );
      const histories = [...groups].reverse().map(([name, own]) => {
        const isBranch = name !== shortId(id);
        const isOwn = id === ownId && (!isBranch || name === `${shortId(id)}-${ownBranch}`);
        return { name, clusterId: id, isBranch, isOwn, ...spansOf(own) };
      });
      const bases = complete
        .filter(({ cluster_id }) => cluster_id === id)
        .map((backup) => ({ atMs: Date.parse(backup.taken_at ?? ""), backup }))
        .filter(({ atMs }) => atMs >= 0);
      return { id, isOwn: id === ownId, bases, histories: histories.sort(ownFirst) };
    })
    .sort(ownFirst);
}

/**
 * @param {{ isOwn: boolean }} a
 * @param {{ isOwn: boolean }} b
 */
function ownFirst(a, b) {
  return Number(b.isOwn) - Number(a.isOwn);
}

/**
 * Periods overlap after a clock has gone back.
 *
 * @param {NonNullable<Inventory["continuous"]>["periods"]} listed
 */
function spansOf(listed) {
  const periods = listed
    .map(({ from, until }) => ({ fromMs: Date.parse(from), untilMs: Date.parse(until) }))
    .sort((a, b) => a.fromMs - b.fromMs);
  /** @type {Span[]} */
  const gaps = [];
  let reachedMs = periods[0]?.fromMs ?? 0;
  for (const { fromMs, untilMs } of periods) {
    if (fromMs > reachedMs + 1) {
      gaps.push({ fromMs: reachedMs, untilMs: fromMs });
    }
    reachedMs = Math.max(reachedMs, untilMs);
  }
  return { periods, gaps };
}

/**
 * Returns the periods of a history that have a moment.
 *
 * @param {History} history
 * @param {number} atMs
 */
export function periodsAt({ periods }, atMs) {
  return periods.filter(({ fromMs, untilMs }) => fromMs <= atMs && atMs <= untilMs);
}

/**
 * Returns the beginnings and ends of the periods of a history, in order.
 *
 * @param {History} history
 */
export function bordersOf({ periods }) {
  return periods.flatMap(({ fromMs, untilMs }) => [fromMs, untilMs]).sort((a, b) => a - b);
}

/**
 * Returns the states before and after a moment that can be restored.
 *
 * @param {Source} source
 * @param {History} history
 * @param {number} atMs
 */
export function nearestTo({ bases }, history, atMs) {
  /** @type {Choice[]} */
  const choices = [
    ...bordersOf(history).map((ms) => ({ atMs: ms, history: history.name })),
    // The list of backups does not say to which branch one belongs.
    ...bases.filter((base) => !history.isBranch && periodsAt(history, base.atMs).length === 0),
  ].sort((a, b) => a.atMs - b.atMs);
  return {
    earlier: choices.findLast((it) => it.atMs <= atMs),
    later: choices.find((it) => it.atMs > atMs),
  };
}

/** @param {History} history */
export function titleOf({ name, isBranch }) {
  return `${isBranch ? "branch" : "cluster"} ${name}`;
}
