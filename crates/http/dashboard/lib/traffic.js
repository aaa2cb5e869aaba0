// Turns the nodes' counters into rates and latency percentiles.

import { readHistory } from "./activity.js";
import { get } from "./api.js";
import { sum } from "./format.js";

const INTERVAL_MS = 2000;
const HISTORY_MS = 300_000;
/** The brokers' history is read again, because a hidden tab collects no samples. */
const BACKFILL_MS = 30_000;

/** @typedef {Record<Api.Counter, number>} Rates Per second. */
/**
 * @typedef {{ time: number, isPartial: boolean, total: Rates, nodes: Map<number, Rates>, crossZone: Map<string, number>,
 *   p50?: number, p99?: number }} Sample
 */
/** @typedef {{ samples: Sample[], now?: Sample, counters: Api.NodeTraffic[], unavailable_nodes: number[] }} Traffic */
/** @typedef {{ time: number, isPartial: boolean, total: Api.Rates, periodMs?: number }} RateSample */

/** @type {Api.Counter[]} */
const COUNTERS = [
  "published_records",
  "published_bytes",
  "delivered_records",
  "delivered_bytes",
  "forwarded_requests",
  "forwarded_bytes",
  "rejected_requests",
];

/** The history outlives a page, so that the charts continue after a visit to another one. @type {Traffic} */
let traffic = { samples: [], counters: [], unavailable_nodes: [] };

/** How far the browser's clock is ahead of the brokers'. */
let skewMs = 0;

/** @param {(counter: Api.Counter) => number} rate */
const rates = (rate) => /** @type {Rates} */ (Object.fromEntries(COUNTERS.map((name) => [name, rate(name)])));

/**
 * Estimates a percentile in milliseconds by interpolating within its bucket.
 * @param {number[]} boundsUs @param {number[]} counts @param {number} fraction
 */
export function percentile(boundsUs, counts, fraction) {
  let rank = sum(counts, (count) => count) * fraction;
  for (const [at, count] of counts.entries()) {
    if (count > 0 && rank <= count) {
      const low = boundsUs[at - 1] ?? 0;
      return (low + ((boundsUs[at] ?? low) - low) * (rank / count)) / 1000;
    }
    rank -= count;
  }
  return undefined;
}

/**
 * The traffic between two readings. A node that restarted or missed one of them is left out.
 * @param {Api.NodeTraffic[]} before @param {Api.NodeTraffic[]} after
 * @param {number[]} unavailable The nodes that missed the second reading.
 * @returns {Sample | undefined}
 */
export function difference(before, after, unavailable = []) {
  const steps = after.flatMap((now) => {
    const then = before.find((old) => old.node === now.node && old.incarnation === now.incarnation);
    return then && now.time_ms > then.time_ms ? [{ now, then, seconds: (now.time_ms - then.time_ms) / 1000 }] : [];
  });
  if (steps.length === 0) return undefined;
  const nodes = new Map(
    steps.map(({ now, then, seconds }) => [now.node, rates((name) => Math.max(0, now[name] - then[name]) / seconds)]),
  );
  const { latency_bounds_us: bounds, publish_latencies: buckets } = steps[0].now;
  const counts = buckets.map((_, at) =>
    sum(steps, ({ now, then }) => (now.publish_latencies[at] ?? 0) - (then.publish_latencies[at] ?? 0)),
  );
  const total = rates((name) => sum([...nodes.values()], (node) => node[name]));
  /** @type {Map<string, number>} */
  const crossZone = new Map();
  for (const { now, then, seconds } of steps)
    for (const [purpose, bytes] of Object.entries(now.cross_zone_bytes)) {
      const rate = Math.max(0, bytes - (then.cross_zone_bytes[purpose] ?? 0)) / seconds;
      crossZone.set(purpose, (crossZone.get(purpose) ?? 0) + rate);
    }
  return {
    time: Date.now(),
    isPartial: unavailable.length > 0 || steps.length < after.length,
    total,
    nodes,
    crossZone,
    p50: percentile(bounds, counts, 0.5),
    p99: percentile(bounds, counts, 0.99),
  };
}

/** @param {import("./scope.js").Scope} scope */
export function pollTraffic(scope) {
  return scope.poll(INTERVAL_MS, async (signal) => {
    /** @type {Api.List<Api.NodeTraffic> & { unavailable_nodes: number[] }} */
    const { items, unavailable_nodes } = await get("traffic", signal);
    if (items.length > 0) skewMs = Date.now() - items[0].time_ms;
    const sample = difference(traffic.counters, items, unavailable_nodes);
    const samples = traffic.samples.filter(({ time }) => time > Date.now() - HISTORY_MS);
    traffic = { samples: sample ? [...samples, sample] : samples, now: sample, counters: items, unavailable_nodes };
    return traffic;
  });
}

/**
 * Polls the brokers' history of the cluster's rates.
 * @param {import("./scope.js").Scope} scope
 */
export const pollBackfill = (scope) =>
  scope.poll(BACKFILL_MS, async (signal) => (await readHistory({}, "recent", signal)).points);

/**
 * The browser's samples, and the brokers' for the times at which it collected none.
 * @param {Sample[]} samples @param {import("./activity.js").Point[]} points @returns {RateSample[]}
 */
export function backfilled(samples, points) {
  const periodMs = Math.min(...points.slice(1).map(({ time }, at) => time - points[at].time), HISTORY_MS);
  const isCovered = (/** @type {number} */ time) => samples.some((own) => Math.abs(own.time - time) < INTERVAL_MS);
  const missed = points
    .map(({ time, isPartial, rates: total }) => ({ time: time + skewMs, isPartial, total, periodMs }))
    .filter(({ time }) => time > Date.now() - HISTORY_MS && !isCovered(time));
  return [...missed, ...samples].sort((a, b) => a.time - b.time);
}
