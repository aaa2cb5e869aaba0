// Consumer groups: their lag, members and offsets.

import { get, nameParts, pathOf, segment, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { NONE, atLeast, compact, count, duration, plural, shortName } from "../lib/format.js";
import { coordinatorGap } from "../lib/gaps.js";
import { may } from "../lib/identity.js";
import { MIN_TREND, describeGroup, topicsOf } from "../lib/lag.js";
import { href } from "../lib/route.js";
import { backlogCharts, historyView } from "../ui/activity.js";
import { confirm, field, fieldRow, openDialog } from "../ui/dialog.js";
import { Table } from "../ui/table.js";
import {
  backLink,
  badge,
  button,
  card,
  chips,
  lazyCell,
  loaded,
  meter,
  muted,
  nameLink,
  notice,
  pageHeader,
  tiles,
} from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

/** @type {Record<string, import("../ui/widgets.js").Tone>} */
const STATES = { stable: "good", rebalancing: "warn" };
/** @type {[string, string][]} */
const TARGETS = [
  ["earliest", "Earliest"],
  ["latest", "Latest"],
  ["time", "A time"],
  ["offset", "An offset"],
];
const MAX_NAMED = 12;
/** Periodic commits alone cause this much lag. */
const COMMIT_DELAY_MS = 6000;

/**
 * @param {{ lag?: number, rate?: number, ageMs?: number, isUnavailable: boolean, isPartial: boolean,
 *   isAgePartial: boolean }} group
 */
function trend({ lag, rate, ageMs = Infinity, isUnavailable, isPartial, isAgePartial }) {
  if (isUnavailable) return badge("unavailable", "bad");
  if (lag === undefined || (lag === 0 && isPartial)) return muted("unknown");
  if (lag === 0) return badge("keeping up", "good");
  if (rate === undefined) return muted("measuring…");
  if (ageMs < COMMIT_DELAY_MS && !isAgePartial) return badge("keeping up", "good");
  if (Math.abs(rate) < MIN_TREND) return badge("steady");
  return rate > 0 ? badge(`rising ${compact(rate)}/s`, "warn") : badge(`falling ${compact(-rate)}/s`, "good");
}

/** @param {{ state: string }} group */
const stateBadge = ({ state }) => badge(state, STATES[state]);

/** @param {string[]} names */
const some = (names) =>
  chips(names.length > MAX_NAMED ? [...names.slice(0, MAX_NAMED), `+${count(names.length - MAX_NAMED)}`] : names);

/** @param {Scope} scope */
export function groupsPage(scope) {
  /** @type {Resource<Api.Groups>} */
  const groups = scope.poll(5000, (signal) => get("groups?partial=true", signal));
  const details = scope.rows(5000, async (name, signal) => {
    const group = await describeGroup(name, signal);
    const { lag, isUnavailable, isPartial, ageMs, isAgePartial, rate } = group;
    return { lag, isUnavailable, isPartial, ageMs, isAgePartial, rate, topics: topicsOf(group).map(shortName) };
  });
  /** @type {Table<Api.GroupSummary>} */
  const table = new Table({
    noun: "consumer groups",
    hint: ["A group appears when a consumer joins it, as with ", h("code", "lockgate consume TOPIC --group NAME"), "."],
    key: (group) => group.name,
    search: (group) => shortName(group.name),
    onShow: (rows) => details.show(rows.map((group) => group.name)),
    columns: [
      {
        title: "Name",
        cell: (group) => [nameLink("groups", group.name), h("div.narrow", stateBadge(group))],
        sort: (group) => shortName(group.name),
      },
      { title: "State", class: "wide", cell: (group) => stateBadge(group), sort: (group) => group.state },
      { title: "Topics", class: "wide", cell: ({ name }) => lazyCell(details.get(name), ({ topics }) => some(topics)) },
      { title: "Members", class: "num wide", cell: (group) => count(group.members), sort: (group) => group.members },
      { title: "Clients", class: "wide", cell: (group) => (group.protocol_type ? "Kafka" : group.members ? "Native" : "") },
      {
        title: "Lag",
        class: "num",
        cell: ({ name }) => lazyCell(details.get(name), ({ lag, isPartial }) => atLeast(lag, isPartial)),
      },
      {
        title: "Behind by",
        class: "num wide",
        cell: ({ name }) => lazyCell(details.get(name), (own) => atLeast(own.ageMs, own.isAgePartial, duration)),
      },
      { title: "Trend", class: "num", cell: ({ name }) => lazyCell(details.get(name), trend) },
    ],
  });
  return () => [
    pageHeader("Consumer groups", "Lag is the number of records after a group's committed offsets."),
    h(
      "div.card",
      loaded(groups, (all) => table.drawPartial(coordinatorGap(all), all.items)),
    ),
  ];
}

/** @param {Omit<Api.Group, "lag">} group @param {() => Promise<void>} refresh */
function resetOffsets(group, refresh) {
  /** @type {[string, string][]} */
  const topics = topicsOf(group).map((topic) => [topic, shortName(topic)]);
  /** @param {import("../ui/dialog.js").Values} values */
  const affected = ({ topic, partition }) =>
    group.partitions.filter(
      (one) => (!topic || one.topic === topic) && (!partition || one.partition === Number(partition)),
    ).length;
  openDialog({
    title: `Reset the offsets of ${shortName(group.name)}`,
    submit: "Reset",
    isDestructive: true,
    content: ({ to, ...values }) => [
      h(
        "p",
        "This resets ",
        h("strong", plural(affected(values), "offset")),
        ". Consumers then skip records or read them again. The current offsets are not kept.",
      ),
      field("to", "Reset to", { choices: TARGETS }),
      to === "time" && field("time", "Time", { type: "datetime-local", step: 1, required: true }),
      to === "offset" && field("offset", "Offset", { type: "number", min: 0, required: true }),
      fieldRow(
        field("topic", "Topic", { choices: [["", "All"], ...topics] }),
        field("partition", "Partition", { type: "number", min: 0, placeholder: "all" }),
      ),
    ],
    action: async ({ to, time, offset, topic, partition }) => {
      const { items } = await send("POST", `${pathOf("groups", group.name)}/reset`, {
        to: { time: `time:${new Date(time).getTime()}`, offset }[to] ?? to,
        topics: topic ? [topic] : topicsOf(group),
        partition: partition ? Number(partition) : undefined,
      });
      await refresh();
      return `Reset ${plural(items.length, "offset")}`;
    },
  });
}

/** @param {Omit<Api.Group, "lag">} group */
function deleteGroup({ name, partitions }) {
  const committed = partitions.filter((one) => one.committed !== null);
  confirm({
    title: `Delete ${shortName(name)}?`,
    text: `This deletes the group and its ${plural(committed.length, "committed offset")}. It cannot be undone.`,
    submit: "Delete group",
    action: async () => {
      await send("DELETE", pathOf("groups", name));
      location.hash = href("groups");
      return `Deleted ${shortName(name)}`;
    },
  });
}

/** @param {Omit<Api.Group, "lag">} group @param {string[]} topics @param {() => Promise<void>} refresh */
function deleteOffsets(group, topics, refresh) {
  /** @type {[string, string][]} */
  const choices = topics.map((topic) => [topic, shortName(topic)]);
  const isLast = group.members.length === 0 && topicsOf(group).length === 1;
  /** @param {string} topic */
  const offsetsIn = (topic) =>
    plural(group.partitions.filter((one) => one.topic === topic && one.committed !== null).length, "committed offset");
  openDialog({
    title: `Delete offsets of ${shortName(group.name)}`,
    submit: "Delete offsets",
    isDestructive: true,
    content: ({ topic = topics[0] }) => [
      h("p", "This deletes ", h("strong", offsetsIn(topic)), isLast && " and the group", ". It cannot be undone."),
      field("topic", "Topic", { choices }),
    ],
    action: async ({ topic }) => {
      await send("DELETE", `${pathOf("groups", group.name)}/offsets/${segment(nameParts(topic)[2])}`);
      if (isLast) location.hash = href("groups");
      else await refresh();
      return `Deleted the offsets in ${shortName(topic)}`;
    },
  });
}

/** The topics with committed offsets in which no member has a partition. @param {Omit<Api.Group, "lag">} group */
function unreadTopics({ partitions }) {
  const read = new Set(partitions.filter((one) => one.owner !== null).map((one) => one.topic));
  return topicsOf({ partitions: partitions.filter((one) => one.committed !== null && !read.has(one.topic)) });
}

/** @param {Omit<Api.Group, "lag">} group @param {() => Promise<void>} refresh */
function groupActions(group, refresh) {
  const disabled = group.members.length > 0;
  const readsAll = topicsOf(group).every((topic) => may.topic("subscribe", topic));
  const unread = unreadTopics(group);
  return [
    (readsAll || may.group("reset", group.name)) && [
      button("Reset offsets", () => resetOffsets(group, refresh), { disabled }),
      button("Delete offsets", () => deleteOffsets(group, unread, refresh), { disabled: unread.length === 0 }),
    ],
    (readsAll || may.group("delete", group.name)) &&
      button("Delete", () => deleteGroup(group), { class: "danger", disabled }),
  ];
}

/** @param {() => number} highest The largest lag of a partition. @returns {Table<Api.Progress>} */
const progressTable = (highest) =>
  new Table({
    noun: "partitions",
    key: (one) => `${one.topic} ${one.partition}`,
    columns: [
      { title: "Topic", cell: (one) => nameLink("topics", one.topic), sort: (one) => one.topic },
      { title: "Partition", class: "num", cell: (one) => one.partition, sort: (one) => one.partition },
      {
        title: "Member",
        class: "wide",
        cell: (one) => h("span.mono", one.owner ?? NONE),
        sort: (one) => one.owner ?? "",
      },
      { title: "Committed", class: "num wide", cell: (one) => count(one.committed) },
      { title: "High watermark", class: "num wide", cell: (one) => count(one.high_watermark) },
      {
        title: "Lag",
        class: "num",
        cell: (one) => h("span.lag", count(one.lag), one.lag !== null && meter(one.lag / highest(), "warn")),
        sort: (one) => one.lag ?? -1,
      },
    ],
  });

/** @returns {Table<Api.Member>} */
function memberTable() {
  /** @param {Api.PartitionName[]} partitions */
  const names = (partitions) => some(partitions.map((one) => `${shortName(one.topic)}:${one.partition}`));
  return new Table({
    noun: "members",
    hint: "No consumer is running in this group.",
    key: (member) => member.id,
    columns: [
      { title: "Member", cell: (member) => h("span.mono", member.id) },
      { title: "Host", class: "nowrap", cell: (member) => h("span.mono", member.host ?? NONE) },
      { title: "Assigned", cell: (member) => names(member.assigned) },
      { title: "Releasing", class: "wide", cell: (member) => names(member.revoking) },
    ],
  });
}

/** @param {Scope} scope @param {string} name */
export function groupPage(scope, name) {
  const group = scope.poll(3000, (signal) => describeGroup(name, signal));
  const subject = () => ({ group: name, topic: group.data ? topicsOf(group.data) : [] });
  /** @type {import("../lib/dom.js").View | undefined} */
  let history;
  let highest = 0;
  const [partitions, members] = [progressTable(() => highest), memberTable()];
  return () => {
    const { data } = group;
    highest = data?.partitions.reduce((most, one) => Math.max(most, one.lag ?? 0), 0) ?? 0;
    return [
      backLink("groups", "Consumer groups"),
      pageHeader(
        [shortName(name), data && stateBadge(data)],
        Boolean(data?.members.length) && "Stop its members to reset or delete it.",
        data && groupActions(data, group.refresh),
      ),
      loaded(group, (own) => [
        own.isPartial &&
          notice("warn", `The lag leaves out ${own.isUnavailable ? "unavailable" : "uncommitted"} partitions.`),
        tiles(
          ["Lag", atLeast(own.lag, own.isPartial), trend(own)],
          ["Behind by", atLeast(own.ageMs, own.isAgePartial, duration), "oldest unread record"],
          ["Members", count(own.members.length)],
          ["Partitions", count(own.partitions.length)],
          ["Generation", count(own.generation)],
        ),
        (history ??= historyView(scope, subject, backlogCharts("Lag over time", "Records", "Time behind")))(),
        card("Partitions", partitions.draw(own.partitions)),
        card("Members", members.draw(own.members)),
      ]),
    ];
  };
}
