// Live traffic, problems and recent events.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { followEvents } from "../lib/events.js";
import { byteRate, clock, compact, count, duration, isInternal, plural, sentence, sum, time } from "../lib/format.js";
import { href } from "../lib/route.js";
import { pollTraffic } from "../lib/traffic.js";
import { chart } from "../ui/chart.js";
import { badge, card, empty, loaded, pageHeader, tiles } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */
/** @import { Tone } from "../ui/widgets.js" */

/** @type {Record<string, [string, Tone]>} */
const STATUS = { ok: ["Healthy", "good"], warning: ["Degraded", "warn"], critical: ["Critical", "bad"] };
/** @type {[string, Tone]} */
const UNKNOWN = ["Unknown", "warn"];
/** @type {Record<string, Tone>} */
const LEVELS = { error: "bad", warn: "warn" };

/** @param {Api.Health} health */
function problems({ problems }) {
  if (problems.length === 0)
    return empty("Nothing needs attention", "All nodes are live, and all partitions are in sync.");
  return h(
    "ul.feed",
    { tabindex: 0 },
    problems.map(({ severity, message, node, topic }) =>
      h(
        "li",
        { key: message },
        badge(severity, STATUS[severity]?.[1]),
        h("span.text", sentence(message)),
        topic && !isInternal(topic)
          ? h("a", { href: href("topics", topic, { tab: "partitions" }) }, "Topic")
          : h("a", { href: href("cluster") }, node ? `Node ${node}` : "Cluster"),
      ),
    ),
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
  const now = traffic?.samples.at(-1)?.total;
  const silent = cluster && traffic ? cluster.nodes - traffic.counters.length : 0;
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
    ["Published", compact(now?.published_records), "records/s"],
    ["Delivered", compact(now?.delivered_records), "records/s"],
    ["Forwarded", compact(now?.forwarded_requests), "requests/s"],
    [
      "Connections",
      count(traffic && sum(traffic.counters, (node) => node.connections)),
      now?.rejected_requests ? `${compact(now.rejected_requests)} rejections/s` : "on responding nodes",
    ],
  );
}

/** @param {Scope} scope */
export function overviewPage(scope) {
  const traffic = pollTraffic(scope);
  /** @type {Resource<Api.Health>} */
  const health = scope.poll(5000, (signal) => get("system/health", signal));
  /** @type {Resource<Api.Cluster>} */
  const cluster = scope.poll(5000, (signal) => get("cluster", signal));
  const feed = followEvents(scope);
  const charts = [
    chart(
      "Records per second",
      [
        ["Published", ({ total }) => total.published_records],
        ["Delivered", ({ total }) => total.delivered_records],
      ],
      compact,
    ),
    chart(
      "Throughput",
      [
        ["In", ({ total }) => total.published_bytes],
        ["Out", ({ total }) => total.delivered_bytes],
      ],
      byteRate,
      1024,
    ),
    chart(
      "Publish latency",
      [
        ["p50", (sample) => sample.p50],
        ["p99", (sample) => sample.p99],
      ],
      duration,
    ),
  ];
  return () => {
    const status = health.error ? UNKNOWN : health.data && STATUS[health.data.status];
    const moves = current(cluster)?.moves_in_flight;
    return [
      pageHeader(
        ["Overview", status && badge(...status)],
        "Live traffic of the whole cluster.",
        Boolean(moves) && h("a", { href: href("cluster") }, `${plural(moves ?? 0, "replica move")} in flight`),
      ),
      summary(current(cluster), current(traffic)),
      h(
        "div.stack",
        loaded(traffic, ({ samples }) =>
          h(
            "div.columns.three",
            charts.map((draw) => draw(samples)),
          ),
        ),
      ),
      h(
        "div.columns",
        card("Needs attention", loaded({ ...health, data: current(health) }, problems)),
        card("Recent events", recentEvents(feed), h("span.muted", "on this node")),
      ),
    ];
  };
}
