// Merges a topic's partitions by timestamp. The API itself fills a response from one partition after another.

import { mapConcurrently } from "./scope.js";

/** @typedef {(parameters: { from: string, partition?: number, limit: number }) => Promise<Api.Records>} Read */
/** @typedef {{ buffered: Api.Message[], offset?: number }} Cursor Records that were read ahead, and the next offset. */
/** @typedef {Map<number, Cursor>} Cursors By partition. */

/** With fewer, a topic with many partitions would need a request for almost every record. */
const MIN_READ = 4;

/** @param {Api.Records} records @returns {Map<number, number>} */
const positionsOf = ({ next }) =>
  new Map([...next.matchAll(/(\d+):(\d+)/g)].map(([, partition, offset]) => [Number(partition), Number(offset)]));

/** @param {Api.Records} records @returns {Cursors} */
const cursorsOf = (records) =>
  new Map(
    [...positionsOf(records)].map(([partition, offset]) => [
      partition,
      { offset, buffered: records.items.filter((record) => record.partition === partition) },
    ]),
  );

/**
 * Reads the oldest records after a position, in offset order within each partition.
 * @param {Read} read
 * @param {string} from Where a partition without a cursor starts.
 * @param {number} limit
 * @param {Cursors} [after] Those of the previous page. They are not modified, so a failed read can be retried.
 */
export async function readMerged(read, from, limit, after) {
  const latest = await read({ from: "latest", limit: 1 });
  const cursors = after ? new Map(after) : cursorsOf(await read({ from, limit }));
  const sources = [...positionsOf(latest)].map(([partition, end]) => {
    const { offset, buffered = [] } = cursors.get(partition) ?? {};
    return { partition, end, offset, buffered: [...buffered], taken: 0 };
  });
  /** @type {Api.Message[]} */
  const items = [];

  /** Reads twice an even share of the page, and more from a partition that dominates it. */
  const refill = async (/** @type {typeof sources[number]} */ source) => {
    const { partition, offset, taken } = source;
    const share = Math.min(Math.max(Math.ceil((2 * limit) / sources.length), taken, MIN_READ), limit - items.length);
    const records = await read({ from: String(offset ?? from), partition, limit: share });
    [source.buffered, source.offset] = [records.items, positionsOf(records).get(partition)];
  };

  let open = sources;
  while (items.length < limit) {
    const drained = open.filter(({ buffered, offset = 0, end }) => buffered.length === 0 && offset < end);
    await mapConcurrently(drained, refill);
    open = open.filter(({ buffered }) => buffered.length > 0);
    if (open.length === 0) break;
    const oldest = open.reduce((a, b) => (b.buffered[0].timestamp_ms < a.buffered[0].timestamp_ms ? b : a));
    items.push(...oldest.buffered.splice(0, 1));
    oldest.taken++;
  }
  for (const { partition, offset, buffered } of sources) cursors.set(partition, { offset, buffered });
  return { items, cursors, unavailable_partitions: latest.unavailable_partitions };
}
