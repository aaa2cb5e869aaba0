// A consumer group's lag, and where it is heading.

import { readHistory } from "./activity.js";
import { get, pathOf } from "./api.js";
import { sum } from "./format.js";

const TREND_MS = 60_000;
/** With fewer, a trend would mostly show the commit interval. */
const MIN_SAMPLES = 3;
/** A lag that changes by fewer records per second is steady. */
export const MIN_TREND = 0.05;

/** @param {Pick<Api.Group, "partitions">} group */
export const topicsOf = (group) => [...new Set(group.partitions.map((one) => one.topic))];

/** The API reports an age of 0 until the coordinator has read it. @param {number} lag @param {number} ageMs */
const lacksAge = (lag, ageMs) => lag > 0 && ageMs === 0;

/** An empty partition has no lag, with or without a committed offset. @param {Api.Progress} partition */
export const lacksLag = ({ lag, high_watermark }) => lag === null && high_watermark !== 0;

/** Describes a group, with the age and the trend of its lag. @param {string} name @param {AbortSignal} signal */
export async function describeGroup(name, signal) {
  /** @type {Api.Group} */
  const group = await get(pathOf("groups", name), signal);
  const { points } = await readHistory({ group: group.name, topic: topicsOf(group) }, "recent", signal);
  const isUnavailable = group.unavailable_partitions > 0;
  // The API's `lag` is 0 if no partition's lag is known, as in a Kafka group that has not committed yet.
  const expectsLag = group.partitions.length > 0 || group.total_lag === null;
  const isUnknown = expectsLag && group.partitions.every((one) => one.lag === null);
  const lag = isUnknown ? undefined : group.lag;
  const isPartial = isUnavailable || (group.partitions.some(lacksLag) && !isUnknown);
  const last = points.at(-1);
  const isSamplePartial = last && (last.isPartial || lacksAge(last.backlog, last.backlog_age_ms));
  const isAgePartial = isPartial || Boolean(lag && isSamplePartial);
  const rate = isUnknown ? undefined : lagTrend(comparable(points));
  return { ...group, lag, isUnavailable, isPartial, ageMs: lag && last?.backlog_age_ms, isAgePartial, rate };
}

/** @typedef {{ name: string, topics: string[], lag: number, ageMs: number }} SampledLag */

/**
 * Each group's lag in all its topics, the furthest behind first.
 * With `isPartial`, a group may be missing or further behind.
 * @param {Api.Activity & { isPartial: boolean }} activity
 */
export function sampledLags({ groups, isPartial }) {
  /** @type {Map<string, SampledLag>} */
  const byName = new Map();
  for (const { group: name, topic, lag, lag_ms } of groups) {
    const total = byName.get(name) ?? { name, topics: [], lag: 0, ageMs: 0 };
    total.topics.push(topic);
    byName.set(name, { ...total, lag: total.lag + lag, ageMs: Math.max(total.ageMs, lag_ms) });
  }
  return {
    groups: [...byName.values()].sort((a, b) => b.ageMs - a.ageMs),
    isPartial: isPartial || groups.some(({ lag, lag_ms }) => lacksAge(lag, lag_ms)),
  };
}

/** @param {SampledLag} group @param {AbortSignal} signal */
export async function readTrend({ name, topics }, signal) {
  const { points } = await readHistory({ group: name, topic: topics }, "recent", signal);
  return lagTrend(comparable(points));
}

/**
 * The latest samples that form a trend. A step between a lower bound and a full value is no change in lag, and a
 * lower bound of zero is unknown.
 * @param {import("./activity.js").Point[]} points
 */
function comparable(points) {
  const last = points.at(-1);
  const at = points.findLastIndex(({ isPartial, backlog }) => isPartial !== last?.isPartial || (isPartial && !backlog));
  return points.slice(at + 1);
}

/**
 * The lag's change in records per second: the least-squares slope of the last minute.
 * @param {{ time: number, backlog: number }[]} samples
 */
export function lagTrend(samples) {
  if (samples.length < MIN_SAMPLES) return undefined;
  const last = samples[samples.length - 1];
  const points = samples
    .filter(({ time }, at) => time >= last.time - TREND_MS || at >= samples.length - MIN_SAMPLES)
    .map(({ time, backlog }) => ({ x: time - last.time, y: backlog - last.backlog }));
  const middle = sum(points, ({ x }) => x) / points.length;
  return (1000 * sum(points, ({ x, y }) => (x - middle) * y)) / sum(points, ({ x }) => (x - middle) ** 2);
}
