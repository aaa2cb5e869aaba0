// What needs an operator's attention: the cluster's problems, and the consumer groups that are far behind.

import { SAMPLE_MS } from "../lib/activity.js";
import { h } from "../lib/dom.js";
import { atLeast, compact, duration, isInternal, plural, sentence, shortName } from "../lib/format.js";
import { MIN_TREND, readTrend, sampledLags } from "../lib/lag.js";
import { href } from "../lib/route.js";
import { badge, empty, loaded } from "../ui/widgets.js";

/** @import { SampledLag } from "../lib/lag.js" */
/** @import { Resource, Scope } from "../lib/scope.js" */

/** @type {Record<string, import("../ui/widgets.js").Tone>} */
const LEVELS = { notice: "info", warning: "warn", critical: "bad" };
/** Some consumers commit only once a minute. */
const FAR_BEHIND_MS = 120_000;
/** Each group's trend costs a request. */
const MAX_GROUPS = 5;

/** @param {Api.Problem} problem */
const problemItem = ({ severity, level = severity, message, node, topic }) =>
  h(
    "li",
    { key: message },
    badge(level, LEVELS[level]),
    h("span.text", sentence(message)),
    topic && !isInternal(topic)
      ? h("a", { href: href("topics", topic, { tab: "partitions" }) }, "Topic")
      : h("a", { href: href("cluster") }, node ? `Node ${node}` : "Cluster"),
  );

/** @param {number | undefined} rate The lag's change in records per second. */
function direction(rate) {
  if (rate === undefined) return "";
  if (Math.abs(rate) < MIN_TREND) return " and steady";
  return ` and ${rate > 0 ? "rising" : "falling"} by ${compact(Math.abs(rate))}/s`;
}

/** @param {SampledLag} group @param {number | undefined} rate @param {boolean} isPartial */
function groupItem({ name, lag, ageMs }, rate, isPartial) {
  const records = atLeast(lag, isPartial, (value) => plural(value ?? 0, "record"));
  return h(
    "li",
    { key: `group ${name}` },
    badge("lag", "warn"),
    h("span.text", `Group ${shortName(name)} is ${duration(ageMs)} behind; its lag is ${records}${direction(rate)}`),
    h("a", { href: href("groups", name) }, "Group"),
  );
}

/** @param {string} text */
const groupsItem = (text) =>
  h("li", { key: text }, badge("lag"), h("span.text", text), h("a", { href: href("groups") }, "Groups"));

/** @param {Scope} scope @param {ReturnType<typeof import("../lib/activity.js").pollActivity>} activity */
function lagItems(scope, activity) {
  /** @type {Map<string, SampledLag>} */
  let listed = new Map();
  const trends = scope.rows(SAMPLE_MS, async (name, signal) => {
    const group = listed.get(name);
    return group && readTrend(group, signal);
  });
  return () => {
    const { data, error } = activity;
    const { groups, isPartial } = data && !error ? sampledLags(data) : { groups: [], isPartial: Boolean(error) };
    const behind = groups.filter(({ ageMs }) => ageMs >= FAR_BEHIND_MS);
    listed = new Map(behind.slice(0, MAX_GROUPS).map((group) => [group.name, group]));
    trends.show([...listed.keys()]);
    const items = [...listed.values()].map((group) => {
      const trend = trends.get(group.name);
      return groupItem(group, trend.error ? undefined : trend.data, Boolean(data?.isPartial));
    });
    const more = behind.length - listed.size;
    if (more > 0) items.push(groupsItem(`${plural(more, "more group")} at least ${duration(FAR_BEHIND_MS)} behind`));
    if (isPartial) items.push(groupsItem("The lag of some consumer groups may be unknown"));
    return items;
  };
}

/**
 * @param {Scope} scope @param {Resource<Api.Health>} health
 * @param {ReturnType<typeof import("../lib/activity.js").pollActivity>} activity
 */
export function attentionView(scope, health, activity) {
  const drawLag = lagItems(scope, activity);
  /** @param {Api.Health} own */
  const draw = (own) => {
    const items = [...own.problems.map(problemItem), ...drawLag()];
    if (items.length > 0) return h("ul.feed", { tabindex: 0 }, items);
    return loaded(activity, () =>
      empty("Nothing needs attention", "Nodes are live, partitions are in sync, and no group is far behind."),
    );
  };
  // Problems from before a failed request would hide an outage.
  return () => loaded({ ...health, data: health.error ? undefined : health.data }, draw);
}
