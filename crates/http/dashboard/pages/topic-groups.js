// The consumer groups that read a topic.

import { pollActivity } from "../lib/activity.js";
import { get, pathOf, query } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { atLeast, count, sum } from "../lib/format.js";
import { coordinatorGap } from "../lib/gaps.js";
import { lacksLag } from "../lib/lag.js";
import { Table } from "../ui/table.js";
import { lazyCell, loaded, nameLink } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

const POLL_MS = 10_000;

/** @param {Api.Group} group @param {string} topic */
function lagIn({ partitions }, topic) {
  const own = partitions.filter((one) => one.topic === topic);
  return { lag: sum(own, (one) => one.lag ?? 0), isPartial: own.some(lacksLag) };
}

/** @param {Scope} scope @param {string} topic A full name. */
export function groupsTab(scope, topic) {
  /** @type {Resource<Api.Groups>} */
  const groups = scope.poll(POLL_MS, (signal) => get(`groups${query({ topic, partial: "true" })}`, signal));
  const lags = scope.rows(POLL_MS, async (name, signal) => lagIn(await get(pathOf("groups", name), signal), topic));
  const activity = pollActivity(scope);
  /** Only the rows on screen are described, so the brokers' samples give the order. @type {Map<string, number>} */
  let sampled = new Map();
  /** @type {Table<Api.GroupSummary>} */
  const table = new Table({
    noun: "consumer groups",
    hint: "A group appears once it has joined or committed an offset. Kafka share groups are under Work groups.",
    key: (one) => one.name,
    onShow: (rows) => lags.show(rows.map((one) => one.name)),
    columns: [
      { title: "Name", cell: (one) => nameLink("groups", one.name), sort: (one) => one.name },
      { title: "State", class: "wide", cell: (one) => one.state, sort: (one) => one.state },
      { title: "Members", class: "num", cell: (one) => count(one.members), sort: (one) => one.members },
      {
        title: "Lag in this topic",
        class: "num",
        cell: ({ name }) => lazyCell(lags.get(name), ({ lag, isPartial }) => atLeast(lag, isPartial)),
        sort: ({ name }) => sampled.get(name) ?? -1,
      },
    ],
  });
  return () => {
    sampled = new Map(activity.data?.groups.filter((one) => one.topic === topic).map((one) => [one.group, one.lag]));
    return loaded(groups, (all) => h("div.card", table.drawPartial(coordinatorGap(all), all.items)));
  };
}
