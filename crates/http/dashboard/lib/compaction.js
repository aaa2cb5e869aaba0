// What a topic's settings and records show of compaction.

/** The values of the `cleanup` setting, with their labels. @type {[string, string][]} */
export const CLEANUPS = [
  ["delete", "Delete by age or size"],
  ["compact", "Compact: keep the last record of each key"],
  ["compact,delete", "Compact, and delete by age or size"],
];

/** @param {Api.Topic | undefined} topic */
export const isCompacted = (topic) =>
  Boolean(topic?.settings.some(({ name, value }) => name === "cleanup" && value.includes("compact")));

/** Applies only in a compacted stream. Binary data is null as text, too. @param {Api.Message} record */
export const isTombstone = ({ key, key_base64, value, value_base64 }) =>
  (key_base64 ?? key) !== null && (value_base64 ?? value) === null;

/**
 * The number of removed offsets directly before each record. It is unknown for the first one of a partition.
 * @param {Api.Message[]} records A contiguous range of each partition, in any order.
 * @returns {Map<Api.Message, number>}
 */
export function gapsBefore(records) {
  const [gaps, next] = [new Map(), new Map()];
  for (const record of records.toSorted((a, b) => a.offset - b.offset)) {
    if (next.has(record.partition)) gaps.set(record, record.offset - next.get(record.partition));
    next.set(record.partition, record.offset + 1);
  }
  return gaps;
}
