// The rates, sizes and lag that the brokers sample, and their history.

import { get, query } from "./api.js";

/** @typedef {Api.ActivityPoint & { time: number, isPartial: boolean }} Point */
/** @typedef {{ topic?: string[], group?: string }} Subject Without topics, the whole cluster. */

export const SAMPLE_MS = 5000;
/** A request has at most 100 parameters. */
const MAX_TOPICS = 90;
/** @type {Omit<Api.TopicActivity, "name">} */
const IDLE = {
  size_bytes: 0,
  replica_bytes: 0,
  ready: 0,
  rates: { published_records: 0, published_bytes: 0, delivered_records: 0, delivered_bytes: 0 },
};

/** @param {import("./scope.js").Scope} scope */
export function pollActivity(scope) {
  return scope.poll(SAMPLE_MS, async (signal) => {
    /** @type {Api.Activity} */
    const activity = await get("activity", signal);
    const topics = new Map(activity.topics.map((topic) => [topic.name, topic]));
    const isPartial = activity.is_partial || activity.is_truncated || activity.unavailable_nodes.length > 0;
    return { ...activity, isPartial, of: (/** @type {string} */ name) => topics.get(name) ?? IDLE };
  });
}

/** @param {Subject} subject @param {string} window @param {AbortSignal} signal */
export async function readHistory({ topic, group }, window, signal) {
  /** @type {Api.History} */
  const { items, unavailable_nodes } =
    topic && (topic.length === 0 || topic.length > MAX_TOPICS)
      ? { items: [], unavailable_nodes: [] }
      : await get(`activity/history${query({ topic, group, window })}`, signal);
  // During an upgrade, the response may come from a node that does not set `is_partial`.
  const lacksNode = unavailable_nodes.length > 0;
  const points = items.map((point) => ({ ...point, time: point.time_ms, isPartial: lacksNode || point.is_partial }));
  return { points, unavailable_nodes };
}
