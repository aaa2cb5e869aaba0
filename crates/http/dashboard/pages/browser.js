// The message browser and its live tail. Reading moves no cursor and leases nothing.

import { ApiError, get, pathOf, query } from "../lib/api.js";
import { gapsBefore, isCompacted } from "../lib/compaction.js";
import { h, withValue } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { partitionGap } from "../lib/gaps.js";
import { Scope } from "../lib/scope.js";
import { PRESENTATION, recordKey, recordTable } from "../ui/record.js";
import { button, loaded, select } from "../ui/widgets.js";

/** @import { Resource } from "../lib/scope.js" */
/** @typedef {{ start: string, partition: string, offset: string, time: string }} Selection */
/** @typedef {Api.Records & { hasSkipped?: boolean }} Batch */

const LIMIT = 100;
/** The most records that the live tail keeps. */
const MAX_KEPT = 500;
const TAIL_INTERVAL_MS = 2000;
/** @type {[string, string][]} */
const STARTS = [
  ["newest", "Newest"],
  ["earliest", "Oldest"],
  ["offset", "Offset"],
  ["time", "Time"],
];

/** The `from` parameter of a selection. @param {Selection} selection */
function startOf({ start, offset, time }) {
  if (start === "offset") return offset || "earliest";
  if (start === "time") return time ? `time:${new Date(time).getTime()}` : "earliest";
  return start;
}

/**
 * @param {Scope} parent
 * @param {string} name
 * @param {Resource<Api.Topic>} topic
 * @param {EventTarget} changes Emits `published` after the user has published a record.
 */
export function messageBrowser(parent, name, topic, changes) {
  let gaps = gapsBefore([]);
  const table = recordTable("messages", "There are none at this position. Publish one, or start the live tail.", [], {
    isEnabled: () => isCompacted(topic.data),
    gapBefore: (record) => gaps.get(record),
  });
  /** @type {Selection} */
  const selection = { start: "newest", partition: "", offset: "", time: "" };
  /** @type {Scope | undefined} */
  let scope;
  /** @type {Resource<Batch>} */
  let batch;
  let isLive = false;

  /**
   * @param {Record<string, string | number | undefined>} parameters
   * @param {AbortSignal} signal
   * @returns {Promise<Api.Records>}
   */
  const read = (parameters, signal) => {
    const defaults = { partition: selection.partition, limit: LIMIT, ...PRESENTATION };
    return get(`${pathOf("topics", name)}/records${query({ ...defaults, ...parameters })}`, signal);
  };

  /** @param {Batch | undefined} after @param {AbortSignal} signal @returns {Promise<Batch>} */
  const readPage = async (after, signal) => {
    const from = startOf(selection);
    const page = await read({ from, positions: after?.next, order: from === "newest" ? undefined : "time" }, signal);
    return from === "newest" ? { ...page, items: page.items.toReversed() } : page;
  };

  /**
   * The records after a batch. A topic that outruns the tail is sampled.
   * @param {Batch} last
   * @param {AbortSignal} signal
   */
  const follow = async (last, signal) => {
    const more = await read({ from: "newest", positions: last.next }, signal).catch((error) => {
      if (!(error instanceof ApiError && error.kind === "offset_out_of_range")) throw error;
    });
    const hasSkipped = !more || more.items.length === LIMIT;
    const fresh = more && !hasSkipped ? more : await read({ from: "newest" }, signal);
    const known = new Set(last.items.map(recordKey));
    const all = [...fresh.items.filter((record) => !known.has(recordKey(record))).reverse(), ...last.items];
    const items = all.filter((record, at) => at < MAX_KEPT || table.expanded.has(recordKey(record)));
    return { ...fresh, items, hasSkipped: hasSkipped || last.hasSkipped };
  };

  /** @param {{ after?: Batch, keep?: Batch }} [options] Where to continue, or what to show meanwhile. */
  const load = ({ after, keep } = {}) => {
    scope?.close();
    scope = new Scope(parent);
    let last = isLive ? keep : undefined;
    batch = scope.poll(isLive ? TAIL_INTERVAL_MS : 0, async (signal) => {
      if (last && isLive) return (last = await follow(last, signal));
      return (last = await readPage(after, signal));
    });
    batch.data = keep;
    table.page = 0;
  };

  /** @param {Partial<Selection>} change */
  const choose = (change) => {
    Object.assign(selection, change);
    // An offset is a position in one partition.
    if (selection.start === "offset") selection.partition ||= "0";
    isLive &&= selection.start === "newest";
    table.expanded.clear();
    load();
  };

  const toggleLive = () => {
    isLive = !isLive;
    if (!isLive) return scope?.close();
    const keep = selection.start === "newest" ? batch.data : undefined;
    selection.start = "newest";
    load({ keep });
  };

  const controls = () => {
    const { start, partition } = selection;
    /** @type {[string, string][]} */
    const partitions = (topic.data?.partitions ?? []).map((one) => [String(one.partition), String(one.partition)]);
    /** @param {"offset" | "time"} key @param {string} label @param {import("../lib/dom.js").Props} props */
    const input = (key, label, props) =>
      h("input", {
        key,
        "aria-label": label,
        value: selection[key],
        onchange: withValue((value) => choose({ [key]: value })),
        ...props,
      });
    return h(
      "div.toolbar",
      h(
        "div.actions",
        // Keys rebuild the selects when another control changes their value.
        h(
          "span",
          { key: `start ${isLive}` },
          select("From", STARTS, start, (value) => choose({ start: value })),
        ),
        start === "offset" && input("offset", "Start offset", { type: "number", min: 0, placeholder: "offset" }),
        start === "time" && input("time", "Start time", { type: "datetime-local", step: 1 }),
        h(
          "span",
          { key: `partition ${start}` },
          select("Partition", start === "offset" ? partitions : [["", "All"], ...partitions], partition, (value) =>
            choose({ partition: value }),
          ),
        ),
      ),
      h(
        "div.actions",
        button("Refresh", () => load({ keep: batch.data }), { disabled: isLive }),
        button([h("span.dot"), "Live tail"], toggleLive, { class: "live", "aria-pressed": String(isLive) }),
      ),
    );
  };

  /** @param {Batch} shown */
  const results = (shown) => {
    const { items, unavailable_partitions: unavailable, hasSkipped } = shown;
    const hasMore = selection.start !== "newest" && items.length > 0;
    let note = `${plural(items.length, "message")} loaded`;
    if (hasSkipped) note += "; the tail skipped some to keep up";
    else if (selection.start === "newest" && isCompacted(topic.data))
      note += " from the latest offsets; start from Oldest to see every key";
    // The tail leaves gaps of its own: where it skips, and before old records that stay because they are expanded.
    gaps = gapsBefore(hasSkipped ? [] : items.slice(0, MAX_KEPT));
    return table.drawPartial(
      partitionGap(unavailable),
      items,
      hasMore && button("Load following", () => load({ after: shown, keep: shown })),
      items.length > 0 && note,
    );
  };

  const reload = () => isLive || selection.start !== "newest" || load({ keep: batch.data });
  changes.addEventListener("published", reload, { signal: parent.signal });
  load();
  return () => h("div.card", controls(), loaded(batch, results));
}
