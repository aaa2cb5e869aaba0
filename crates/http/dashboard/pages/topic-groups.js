// The consumer groups that read a topic.

import { ApiError, get, pathOf, query } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, plural, sum } from "../lib/format.js";
import { mapConcurrently } from "../lib/scope.js";
import { Table } from "../ui/table.js";
import { loaded, muted, nameLink, notice } from "../ui/widgets.js";
import { coordinatorNotice } from "./groups.js";

/** @typedef {{ name: string, state: string, members: number, lag: number | undefined }} Reader */

/** Each group costs a request. */
const MAX_DESCRIBED = 200;

/** @param {Api.Group} group @param {string} topic @returns {Reader[]} Empty if the group does not read the topic. */
function asReader({ name, state, members, partitions }, topic) {
  const own = partitions.filter((one) => one.topic === topic);
  const lag = own.some((one) => one.lag === null) ? undefined : sum(own, (one) => one.lag ?? 0);
  return own.length ? [{ name, state, members: members.length, lag }] : [];
}

/** @param {string} topic @param {AbortSignal} signal */
async function findReaders(topic, signal) {
  /** @type {Api.Groups} */
  const { items: candidates, unavailable_coordinators } = await get(`groups${query({ topic, partial: "true" })}`, signal);
  const results = await mapConcurrently(candidates.slice(0, MAX_DESCRIBED), async ({ name }) => {
    try {
      return asReader(await get(pathOf("groups", name), signal), topic);
    } catch (error) {
      if (!(error instanceof ApiError) || error.status === 0) throw error;
      return error.status === 404 ? [] : undefined;
    }
  });
  const checked = results.filter((result) => result !== undefined);
  return { readers: checked.flat(), unchecked: candidates.length - checked.length, unavailable_coordinators };
}

/** @param {import("../lib/scope.js").Scope} scope @param {string} topic A full name. */
export function groupsTab(scope, topic) {
  const found = scope.poll(10_000, (signal) => findReaders(topic, signal));
  /** @type {Table<Reader>} */
  const table = new Table({
    noun: "consumer groups",
    hint: "A group appears once it has joined or committed an offset. Kafka share groups are under Work groups.",
    key: (one) => one.name,
    columns: [
      { title: "Name", cell: (one) => nameLink("groups", one.name), sort: (one) => one.name },
      { title: "State", class: "wide", cell: (one) => one.state, sort: (one) => one.state },
      { title: "Members", class: "num", cell: (one) => count(one.members), sort: (one) => one.members },
      {
        title: "Lag in this topic",
        class: "num",
        cell: ({ lag }) => (lag === undefined ? muted("unknown") : count(lag)),
        sort: ({ lag }) => lag ?? -1,
      },
    ],
  });
  return () =>
    loaded(found, ({ readers, unchecked, unavailable_coordinators }) => [
      coordinatorNotice(unavailable_coordinators),
      unchecked > 0 && notice("warn", `${plural(unchecked, "group")} of this topic could not be listed.`),
      h("div.card", table.draw(readers)),
    ]);
}
