// The list of queues with their message counts.

import { pollActivity } from "../lib/activity.js";
import { get, pathOf, segment } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { atLeast, count, duration, shortName } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { gapNotice, rateColumns } from "../ui/activity.js";
import { Table } from "../ui/table.js";
import { badge, button, lazyCell, loaded, muted, nameLink, pageHeader } from "../ui/widgets.js";
import { createTopic, listingNote } from "./topics.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

/**
 * The named work group, or else `default`, or else the first.
 * @param {Api.WorkGroup[]} groups
 * @param {string | null} [name]
 */
export const chooseGroup = (groups, name) =>
  groups.find((group) => group.name === name) ?? groups.find((group) => group.name === "default") ?? groups.at(0);

/** One of a work group's figures. @param {Api.WorkCounts | undefined} counts @param {number | null} [value] */
export const workFigure = (counts, value, format = count) =>
  atLeast(value, Boolean(counts?.unavailable_partitions.length), format);

/** @param {Api.WorkGroupDescription} group */
export function queueBadge({ paused, counts }) {
  if (counts.unavailable_partitions.length) return badge("unavailable", "bad");
  if (counts.dead_letter_error) return badge("dead letters held", "bad");
  return paused ? badge("paused", "warn") : badge("running", "good");
}

/** @param {string} name @param {AbortSignal} signal */
async function describe(name, signal) {
  const path = `${pathOf("topics", name)}/groups`;
  /** @type {Api.List<Api.WorkGroup>} */
  const { items } = await get(path, signal);
  const chosen = chooseGroup(items);
  /** @type {Api.WorkGroupDescription | undefined} */
  const group = chosen && (await get(`${path}/${segment(chosen.name)}`, signal));
  return { group, others: items.length - 1 };
}

/** @param {Scope} scope */
export function queuesPage(scope) {
  /** @type {Resource<Api.TopicSummary[]>} */
  const topics = scope.list(15_000, "topics");
  const activity = pollActivity(scope);
  const details = scope.rows(5000, describe);
  /** @type {(title: string, value: (counts: Api.WorkCounts) => number, kind?: string) => import("../ui/table.js").Column<Api.TopicSummary>} */
  const number = (title, value, kind = "num wide") => ({
    title,
    class: kind,
    cell: ({ name }) => lazyCell(details.get(name), ({ group }) => workFigure(group?.counts, group && value(group.counts))),
  });
  /** @type {Table<Api.TopicSummary>} */
  const table = new Table({
    noun: "queues",
    hint: "A queue hands each message to one worker, with retries and dead letters.",
    key: (queue) => queue.name,
    search: (queue) => shortName(queue.name),
    onShow: (rows) => details.show(rows.map((queue) => queue.name)),
    columns: [
      { title: "Name", cell: (queue) => nameLink("queues", queue.name), sort: (queue) => shortName(queue.name) },
      {
        title: "Work group",
        class: "wide",
        cell: ({ name }) =>
          lazyCell(details.get(name), ({ group, others }) => [group?.name, others > 0 && muted(` +${others}`)]),
      },
      { ...number("Ready", (counts) => counts.ready, "num"), sort: ({ name }) => activity.data?.of(name).ready ?? 0 },
      {
        title: "Oldest",
        class: "num wide",
        cell: ({ name }) =>
          lazyCell(details.get(name), ({ group }) => workFigure(group?.counts, group?.counts.oldest_age_ms, duration)),
      },
      number("Leased", (counts) => counts.leased),
      number("Delayed", (counts) => counts.delayed),
      ...rateColumns(activity),
      number("Dead-lettered", (counts) => counts.dead_lettered),
      number("Workers", (counts) => counts.members),
      {
        title: "State",
        cell: ({ name }) =>
          lazyCell(details.get(name), ({ group }) => (group ? queueBadge(group) : badge("no groups"))),
      },
    ],
  });
  return () => [
    pageHeader(
      "Queues",
      "Rates cover all work groups. Dead-lettered is the total since a group's creation.",
      may.topic("manage") && button("Create queue", () => createTopic("queue"), { class: "primary" }),
    ),
    gapNotice(activity.data),
    h(
      "div.card",
      loaded(topics, (all) =>
        table.draw(
          all.filter((topic) => topic.kind === "queue"),
          undefined,
          listingNote(topics),
        ),
      ),
    ),
  ];
}
