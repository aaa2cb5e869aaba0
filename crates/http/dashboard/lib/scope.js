// Loads and polls data for as long as a page or a tab is open, and only while the browser shows it.

import { getAll } from "./api.js";
import { redraw } from "./dom.js";

/** A slow request is repeated less often: the pause is this many times its duration, up to the maximum. */
const BACKOFF = 5;
const MAX_PAUSE_MS = 60_000;
const LIST_REDRAW_MS = 500;
const ROW_REQUESTS = 3;
/** Rows that take longer share these further requests. A browser opens at most six connections to a server. */
const SLOW_ROW_MS = 500;
const SLOW_ROW_REQUESTS = 2;
const ROW_REDRAW_MS = 200;
const ROWS_CACHED = 200;

/** @template T @typedef {{ data?: T, error?: Error }} Loaded The last data stays when a later request fails. */
/** @template T @typedef {Loaded<T> & { refresh: () => Promise<void>, isPartial?: boolean }} Resource */

/** @param {unknown} thrown */
export const asError = (thrown) => (thrown instanceof Error ? thrown : new Error(String(thrown)));

/** @param {number} intervalMs @param {number} start */
const pauseAfter = (intervalMs, start) =>
  Math.max(intervalMs, Math.min(BACKOFF * (performance.now() - start), MAX_PAUSE_MS));

export class Scope {
  #controller = new AbortController();
  /** @type {AbortSignal} */
  signal = this.#controller.signal;

  /** @param {Scope} [parent] Closing it closes this scope too. */
  constructor(parent) {
    parent?.signal.addEventListener("abort", () => this.close(), { signal: this.signal });
  }

  close() {
    this.#controller.abort();
  }

  /** Runs an action after a pause, once the page is visible. @param {number} ms @param {() => void} action */
  later(ms, action) {
    const { signal } = this;
    return setTimeout(() => {
      if (document.hidden) document.addEventListener("visibilitychange", action, { once: true, signal });
      else if (!signal.aborted) action();
    }, ms);
  }

  /**
   * @template T
   * @param {number} intervalMs 0 loads only once, and at each refresh.
   * @param {(signal: AbortSignal) => Promise<T>} load
   * @returns {Resource<T>}
   */
  poll(intervalMs, load) {
    let latest = 0;
    const refresh = async () => {
      const [own, start] = [++latest, performance.now()];
      const outcome = await (async () => load(this.signal))().then(
        (data) => ({ data, error: undefined, isPartial: false }),
        (thrown) => ({ error: asError(thrown) }),
      );
      if (own !== latest || this.signal.aborted) return;
      Object.assign(resource, outcome);
      redraw();
      if (intervalMs) this.later(pauseAfter(intervalMs, start), () => own === latest && refresh());
    };
    /** @type {Resource<T>} */
    const resource = { refresh };
    refresh();
    return resource;
  }

  /**
   * Polls a paged listing. Its first page is shown while the others load.
   * @param {number} intervalMs @param {string} path @returns {Resource<any[]>}
   */
  list(intervalMs, path) {
    let drawnAt = -Infinity;
    /** @param {unknown[]} data */
    const onPartial = (data) => {
      if (resource.data && !resource.isPartial) return;
      Object.assign(resource, { data, isPartial: true });
      // A redraw delays the responses behind it, so pages that arrive in quick succession share one.
      if (performance.now() - drawnAt < LIST_REDRAW_MS) return;
      drawnAt = performance.now();
      redraw();
    };
    /** @type {Resource<any[]>} */
    const resource = this.poll(intervalMs, (signal) => getAll(path, signal, onPartial));
    return resource;
  }

  /**
   * Polls details of the rows on screen, a few at a time. Each draw calls `show` with the names of those rows.
   * Slow rows, such as those without a leader, wait only for each other.
   * @template T
   * @param {number} intervalMs
   * @param {(name: string, signal: AbortSignal) => Promise<T>} load
   */
  rows(intervalMs, load) {
    /** @type {Map<string, Loaded<T> & { due: number, isSlow?: boolean }>} */
    const cache = new Map();
    /** @type {string[]} */
    let shown = [];
    let drawnAt = 0;
    const fast = { running: 0, limit: ROW_REQUESTS };
    const slow = { running: 0, limit: SLOW_ROW_REQUESTS };
    const dueAt = (/** @type {string} */ name) => cache.get(name)?.due ?? 0;
    const startDue = () => {
      if (document.hidden || this.signal.aborted) return;
      const due = shown.filter((name) => dueAt(name) <= performance.now());
      for (const name of due.sort((a, b) => dueAt(a) - dueAt(b))) {
        const lane = cache.get(name)?.isSlow ? slow : fast;
        if (lane.running < lane.limit) loadRow(name, lane);
      }
    };
    /** @param {string} name @param {typeof fast} lane */
    const loadRow = async (name, lane) => {
      const [row, start] = [{ ...cache.get(name), due: Infinity }, performance.now()];
      cache.set(name, row);
      lane.running++;
      row.isSlow = false;
      const postponed = new AbortController();
      const timer = setTimeout(() => {
        row.isSlow = true;
        if (lane === slow) return;
        if (slow.running === slow.limit) return postponed.abort();
        fast.running--;
        lane = slow;
        slow.running++;
        startDue();
      }, SLOW_ROW_MS);
      try {
        const data = await load(name, AbortSignal.any([this.signal, postponed.signal]));
        Object.assign(row, { data, error: undefined });
      } catch (thrown) {
        if (!postponed.signal.aborted) row.error = asError(thrown);
      }
      clearTimeout(timer);
      lane.running--;
      const pause = postponed.signal.aborted ? 0 : pauseAfter(intervalMs, start);
      row.due = performance.now() + pause - 1;
      this.later(pause, startDue);
      startDue();
      // Rows that arrive in quick succession share one redraw.
      if (fast.running + slow.running === 0) redraw();
      else setTimeout(() => drawnAt < performance.now() - ROW_REDRAW_MS && redraw(), ROW_REDRAW_MS + 1);
    };
    return {
      /** @param {string[]} names */
      show(names) {
        [shown, drawnAt] = [names, performance.now()];
        if (cache.size > ROWS_CACHED) cache.forEach((_, name) => names.includes(name) || cache.delete(name));
        startDue();
      },
      /** @param {string} name @returns {Loaded<T>} */
      get: (name) => cache.get(name) ?? {},
    };
  }
}
