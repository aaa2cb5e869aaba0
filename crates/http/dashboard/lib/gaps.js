// Names the partitions, nodes and coordinators that a partial result lacks.

import { count, plural, shortName } from "./format.js";

/** @typedef {string | undefined} Gap Why a result is incomplete, as a clause. Undefined if it is complete. */

const MAX_NAMED = 12;

/** Such as "partitions 1, 4". @param {string} noun @param {number[]} ids */
function named(noun, ids) {
  const rest = ids.length > MAX_NAMED ? ` and ${count(ids.length - MAX_NAMED)} more` : "";
  return `${noun}${ids.length === 1 ? "" : "s"} ${ids.slice(0, MAX_NAMED).join(", ")}${rest}`;
}

/** @param {string} subject */
const silent = (subject) => `${subject} did not respond`;

/** @param {number[]} partitions @returns {Gap} */
export const partitionGap = (partitions) => (partitions.length ? silent(named("partition", partitions)) : undefined);

/** @param {number[]} nodes @returns {Gap} */
export const nodeGap = (nodes) => (nodes.length ? silent(named("node", nodes)) : undefined);

/** @param {Api.Groups} groups @returns {Gap} */
export const coordinatorGap = ({ unavailable_coordinators: coordinators = [] }) =>
  coordinators.length ? silent(plural(coordinators.length, "group coordinator")) : undefined;

/** Dead letters come from other topics, so this names the topic too. @param {Api.Messages} messages @returns {Gap} */
export function messageGap({ unavailable_partitions: byTopic }) {
  const parts = Object.entries(byTopic).map(([topic, ids]) => `${named("partition", ids)} of ${shortName(topic)}`);
  return parts.length ? silent(parts.join(" and ")) : undefined;
}
