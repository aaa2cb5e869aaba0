// Live traffic, problems and recent events.

import { pollActivity } from "../lib/activity.js";
import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { followEvents } from "../lib/events.js";
import { atLeast, bytes, clock, compact, count, duration, plural, sentence, sum, time } from "../lib/format.js";
import { sampledLags } from "../lib/lag.js";
import { href } from "../lib/route.js";
import { backfilled, pollBackfill, pollTraffic } from "../lib/traffic.js";
import { gapNotice, historyView, rateCharts } from "../ui/activity.js";
import { chart } from "../ui/chart.js";
import { badge, card, empty, loaded, nameLink, notice, pageHeader, select, switcher, tiles } from "../ui/widgets.js";
import { attentionView } from "./overview-attention.js";

/** @import { Resource, Scope } from "../lib/scope.js" */
/** @import { Tone } from "../ui/widgets.js" */

/** @type {Record<string, [string, Tone]>} */
const HEALTH = { healthy: ["Healthy", "good"], degraded: ["Degraded", "warn"], unavailable: ["Unavailable", "bad"] };
/** For a broker that reports only a status. @type {Record<string, string>} */
const HEALTH_BY_STATUS = { ok: "healthy", warning: "degraded", critical: "unavailable" };
/** @type {[string, Tone]} */
const UNKNOWN = ["Unknown", "warn"];
/** @type {Record<string, Tone>} */
const LEVELS = { error: "bad", warn: "warn" };
/** @type {[string, string][]} */
const PERIODS = [
  ["live", "Live"],
  ["hour", "Last hour"],
];
const RANKED = 5;

/**
 * @param {string} section @param {{ name: string, value: number }[]} all
 * @param {typeof count} format @param {boolean} isPartial
 */
function ranking(section, all, format, isPartial) {
  const top = all.filter(({ value }) => value > 0).sort((a, b) => b.value - a.value);
  if (top.length === 0) return empty(isPartial ? "Unknown" : "None");
  const figure = (/** @type {number} */ value) => atLeast(value, isPartial, format);
  return h(
    "ul.feed",
    top
      .slice(0, RANKED)
      .map(({ name, value }) => h("li", h("span.text", nameLink(section, name)), h("span.nowrap", figure(value)))),
  );
}

/** @param {Api.Activity & { isPartial: boolean }} activity */
function rankings(activity) {
  const { topics, isPartial } = activity;
  const lags = sampledLags(activity);
  const behind = lags.groups.map(({ name, ageMs }) => ({ name, value: ageMs }));
  const busy = topics.map(({ name, rates }) => ({ name, value: rates.published_records + rates.delivered_records }));
  const large = topics.map(({ name, replica_bytes }) => ({ name, value: replica_bytes }));
  return h(
    "div.columns.three",
    card("Busiest topics", ranking("topics", busy, compact, isPartial), h("span.muted", "records/s, in and out")),
    card("Largest topics", ranking("topics", large, bytes, isPartial), h("span.muted", "all replicas")),
    card("Groups furthest behind", ranking("groups", behind, duration, lags.isPartial)),
  );
}

/** @param {ReturnType<typeof followEvents>} feed */
function recentEvents({ events, isRefused }) {
  if (isRefused) return empty("Events are unavailable", "This node does not serve them to your credentials.");
  if (events.length === 0) return empty("No events yet");
  return h(
    "ul.feed",
    { tabindex: 0 },
    events.map(({ id, level, time_ms, message }) =>
      h(
        "li",
        { key: id },
        h("span.dot", { class: LEVELS[level] ?? "info", role: "img", "aria-label": level }),
        h("span.text", sentence(message)),
        h("time.muted", { title: time(time_ms) }, clock(time_ms)),
      ),
    ),
  );
}

/** Figures from before a failed request would hide an outage. @template T @param {Resource<T>} resource */
const current = ({ data, error }) => (error ? undefined : data);

/** @param {Api.Cluster | undefined} cluster @param {import("../lib/traffic.js").Traffic | undefined} traffic */
function summary(cluster, traffic) {
  const now = traffic?.now?.total;
  const silent = cluster && traffic ? cluster.nodes - traffic.counters.length : 0;
  const isPartial = silent > 0 || Boolean(traffic?.now?.isPartial);
  const { leaderless = 0, under_replicated: lagging = 0 } = cluster ?? {};
  const partitions = leaderless ? `${count(leaderless)} without a leader` : `${count(lagging)} under-replicated`;
  return tiles(
    [
      "Nodes",
      `${count(traffic?.counters.length)} / ${count(cluster?.nodes)}`,
      cluster && traffic ? (silent > 0 ? `${silent} not responding` : "responding") : "unknown",
      silent > 0 && "warn",
    ],
    [
      "Partitions",
      count(cluster?.partitions),
      cluster ? partitions : "unknown",
      leaderless ? "bad" : lagging > 0 && "warn",
    ],
    ["Published", atLeast(now?.published_records, isPartial, compact), "records/s"],
    ["Delivered", atLeast(now?.delivered_records, isPartial, compact), "records/s"],
    ["Forwarded", atLeast(now?.forwarded_requests, isPartial, compact), "requests/s"],
    [
      "Connections",
      atLeast(traffic && sum(traffic.counters, (node) => node.connections), silent > 0),
      now?.rejected_requests
        ? `${atLeast(now.rejected_requests, isPartial, compact)} rejections/s`
        : "on responding nodes",
    ],
  );
}

/** @param {Scope} scope @param {ReturnType<typeof pollTraffic>} traffic */
function liveView(scope, traffic) {
  const history = pollBackfill(scope);
  const charts = rateCharts((/** @type {import("../lib/traffic.js").RateSample} */ sample) => sample.total);
  const latency = chart(
    "Publish latency",
    [
      ["p50", (sample) => sample.p50],
      ["p99", (sample) => sample.p99],
    ],
    duration,
  );
  /** @param {import("../lib/traffic.js").Traffic} traffic */
  const drawAll = ({ samples }) => {
    const rates = backfilled(samples, history.data ?? []);
    // A percentile of the responding nodes is not a lower bound.
    const latencies = samples.map((sample) => ({ ...sample, isPartial: false }));
    return h(
      "div.columns.three",
      charts.map((draw) => draw(rates)),
      latency(latencies, "live only"),
    );
  };
  return () => [
    gapNotice(current(traffic)),
    history.error && !traffic.error && notice("warn", "The brokers' history could not be loaded."),
    loaded(traffic, drawAll),
  ];
}

/** @param {Scope} scope */
export function overviewPage(scope) {
  const traffic = pollTraffic(scope);
  /** @type {Resource<Api.Health>} */
  const health = scope.poll(5000, (signal) => get("system/health", signal));
  /** @type {Resource<Api.Cluster>} */
  const cluster = scope.poll(5000, (signal) => get("cluster", signal));
  const activity = pollActivity(scope);
  const attention = attentionView(scope, health, activity);
  const feed = followEvents(scope);
  const hourly = rateCharts((/** @type {import("../lib/activity.js").Point} */ point) => point.rates);
  const show = switcher(scope);
  let period = "live";
  return () => {
    const report = health.data;
    const status = health.error ? UNKNOWN : report && HEALTH[report.health ?? HEALTH_BY_STATUS[report.status]];
    const moves = current(cluster)?.moves_in_flight;
    return [
      pageHeader(
        ["Overview", status && badge(...status)],
        "Traffic of the whole cluster.",
        Boolean(moves) && h("a", { href: href("cluster") }, `${plural(moves ?? 0, "replica move")} in flight`),
        select("Period", PERIODS, period, (value) => (period = value)),
      ),
      summary(current(cluster), current(traffic)),
      show(period, (inner) =>
        period === "live" ? liveView(inner, traffic) : historyView(inner, () => ({}), hourly, period),
      ),
      h(
        "div.columns",
        card("Needs attention", attention()),
        card("Recent events", recentEvents(feed), h("span.muted", "on this node")),
      ),
      gapNotice(current(activity)) ||
        (Boolean(current(cluster)?.leaderless) && notice("warn", "The rankings leave out unavailable partitions.")),
      !activity.error && loaded(activity, rankings),
    ];
  };
}
