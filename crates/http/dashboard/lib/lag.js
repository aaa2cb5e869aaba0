// The lag history of consumer groups, collected while a page shows them.

import { get, pathOf } from "./api.js";
import { sum } from "./format.js";
import { HISTORY_MS } from "./traffic.js";

/** @typedef {{ time: number, lag: number | undefined }} LagSample The lag is unknown if any partition's is. */

const TREND_MS = 60_000;
/** Over a shorter time, a trend would mostly show the commit interval. */
const MIN_TREND_MS = 10_000;

/** By the group's full name. It outlives a page. @type {Map<string, LagSample[]>} */
const histories = new Map();

/**
 * Describes a group, and records its lag.
 * @param {string} name @param {AbortSignal} signal @returns {Promise<Api.Group & { samples: LagSample[] }>}
 */
export async function sampleGroup(name, signal) {
  /** @type {Api.Group} */
  const group = await get(pathOf("groups", name), signal);
  const time = Date.now();
  const isRecent = (/** @type {LagSample} */ sample) => sample.time > time - HISTORY_MS;
  histories.forEach((samples, key) => samples.some(isRecent) || histories.delete(key));
  const lag = group.partitions.some((one) => one.lag === null) ? undefined : group.lag;
  const samples = [...(histories.get(group.name) ?? []).filter(isRecent), { time, lag }];
  histories.set(group.name, samples);
  return { ...group, samples };
}

/** The lag's change in records per second: the least-squares slope of the last minute. @param {LagSample[]} samples */
export function lagTrend(samples) {
  const { time: now = 0, lag: current } = samples.at(-1) ?? {};
  if (current === undefined) return undefined;
  const points = samples.flatMap(({ time, lag }) =>
    lag === undefined || time < now - TREND_MS ? [] : [{ x: time - now, y: lag - current }],
  );
  if (-points[0].x < MIN_TREND_MS) return undefined;
  const middle = sum(points, ({ x }) => x) / points.length;
  return (1000 * sum(points, ({ x, y }) => (x - middle) * y)) / sum(points, ({ x }) => (x - middle) ** 2);
}
