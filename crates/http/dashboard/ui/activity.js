// Charts and table columns of what the brokers have sampled.

import { SAMPLE_MS, readHistory } from "../lib/activity.js";
import { h } from "../lib/dom.js";
import { atLeast, byteRate, compact, duration } from "../lib/format.js";
import { chart } from "./chart.js";
import { lazyCell, loaded, notice, select } from "./widgets.js";

/** @import { Point, Subject, pollActivity } from "../lib/activity.js" */
/** @import { Scope } from "../lib/scope.js" */
/** @typedef {(points: Point[]) => import("../lib/dom.js").Child} Chart */

/** @type {[string, string][]} */
const WINDOWS = [
  ["recent", "Recent"],
  ["hour", "Last hour"],
];

/** @template {{ time: number }} Sample @param {(sample: Sample) => Api.Rates} rates */
export function rateCharts(rates) {
  const of = (/** @type {keyof Api.Rates} */ name) => (/** @type {Sample} */ sample) => rates(sample)[name];
  return [
    chart(
      "Records per second",
      [
        ["Published", of("published_records")],
        ["Delivered", of("delivered_records")],
      ],
      compact,
    ),
    chart(
      "Throughput",
      [
        ["In", of("published_bytes")],
        ["Out", of("delivered_bytes")],
      ],
      byteRate,
      1024,
    ),
  ];
}

/** @param {string} title @param {string} noun @param {string} ageTitle @returns {Chart[]} */
export const backlogCharts = (title, noun, ageTitle) => [
  chart(title, [[noun, (/** @type {Point} */ point) => point.backlog]], compact),
  chart(ageTitle, [["Oldest", (/** @type {Point} */ point) => point.backlog_age_ms]], duration),
];

/**
 * Says what a report lacks.
 * @param {{ unavailable_nodes: number[], is_truncated?: boolean, is_partial?: boolean }} [report]
 */
export function gapNotice(report) {
  const silent = report?.unavailable_nodes ?? [];
  if (silent.length > 0)
    return notice("warn", `The figures leave out unavailable ${silent.length === 1 ? "node" : "nodes"} ${silent.join(", ")}.`);
  if (report?.is_truncated) return notice("warn", "A node has more topics or groups than it can report.");
  return (
    report?.is_partial &&
    notice("warn", "The figures leave out partitions that have no leader, or whose leader has not sampled them yet.")
  );
}

/** @param {Scope} scope @param {() => Subject} subject @param {Chart[]} charts @param {string} [fixedWindow] */
export function historyView(scope, subject, charts, fixedWindow) {
  let window = fixedWindow ?? "recent";
  const history = scope.poll(SAMPLE_MS, (signal) => readHistory(subject(), window, signal));
  const choose = (/** @type {string} */ chosen) => {
    window = chosen;
    history.refresh();
  };
  return () => [
    !fixedWindow && h("div.toolbar.bare", select("Period", WINDOWS, window, choose)),
    gapNotice(history.data),
    loaded(history, ({ points }) =>
      h(
        "div.columns",
        charts.map((draw) => draw(points)),
      ),
    ),
  ];
}

/** @param {Scope} scope @param {string} name @param {boolean} hasBacklog */
export const activityTab = (scope, name, hasBacklog) =>
  historyView(scope, () => ({ topic: [name] }), [
    ...rateCharts((/** @type {Point} */ point) => point.rates),
    ...(hasBacklog ? backlogCharts("Ready in all work groups", "Messages", "Waiting time") : []),
  ]);

/** @param {ReturnType<typeof pollActivity>} activity @returns {import("./table.js").Column<Api.TopicSummary>[]} */
export const rateColumns = (activity) =>
  /** @type {const} */ ([
    ["In/s", "published_records"],
    ["Out/s", "delivered_records"],
  ]).map(([title, rate]) => ({
    title,
    class: "num wide",
    cell: ({ name }) => lazyCell(activity, ({ of, isPartial }) => atLeast(of(name).rates[rate], isPartial, compact)),
    sort: ({ name }) => activity.data?.of(name).rates[rate] ?? 0,
  }));
