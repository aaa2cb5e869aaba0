// Turns the nodes' counters into rates and latency percentiles.

import { get } from "./api.js";
import { sum } from "./format.js";

const INTERVAL_MS = 2000;
const HISTORY_MS = 300_000;

/** @typedef {Record<Api.Counter, number>} Rates Per second. */
/**
 * @typedef {{ time: number, isPartial: boolean, total: Rates, nodes: Map<number, Rates>, crossZone: Map<string, number>,
 *   p50?: number, p99?: number }} Sample
 */
/** @typedef {{ samples: Sample[], now?: Sample, counters: Api.NodeTraffic[], unavailable_nodes: number[] }} Traffic */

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
    const sample = difference(traffic.counters, items, unavailable_nodes);
    const samples = traffic.samples.filter(({ time }) => time > Date.now() - HISTORY_MS);
    traffic = { samples: sample ? [...samples, sample] : samples, now: sample, counters: items, unavailable_nodes };
    return traffic;
  });
}
