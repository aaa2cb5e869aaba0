// The list of caches with their keys and sizes.

import { get, pathOf } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { atLeast, bytes, count, shortName } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { Table } from "../ui/table.js";
import { button, lazyCell, loaded, nameLink, pageHeader } from "../ui/widgets.js";
import { redisErrors } from "./redis-errors.js";
import { createTopic, listingNote } from "./topics.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

/** @param {string} name */
export const cachePath = (name) => `${pathOf("topics", name)}/cache`;

/** @param {string} name @param {AbortSignal} signal @returns {Promise<Api.Cache>} */
export const describeCache = (name, signal) => get(`${cachePath(name)}?partial=true`, signal);

/** @param {Api.Cache} cache */
export const keyCount = (cache) => atLeast(cache.keys, Boolean(cache.unavailable_partitions?.length));

/** @param {Api.Cache} cache */
export const cacheSize = (cache) => atLeast(cache.bytes, Boolean(cache.unavailable_partitions?.length), bytes);

/** @param {Scope} scope */
export function cachesPage(scope) {
  /** @type {Resource<Api.TopicSummary[]>} */
  const topics = scope.list(15_000, "topics");
  const errors = redisErrors(scope);
  const details = scope.rows(5000, describeCache);
  /** @type {Table<Api.TopicSummary>} */
  const table = new Table({
    noun: "caches",
    hint: "A cache holds replicated keys and values. Redis clients use the one named cache by default.",
    key: (cache) => cache.name,
    search: (cache) => shortName(cache.name),
    onShow: (rows) => details.show(rows.map((cache) => cache.name)),
    columns: [
      { title: "Name", cell: (cache) => nameLink("caches", cache.name), sort: (cache) => shortName(cache.name) },
      { title: "Partitions", class: "num wide", cell: (cache) => count(cache.partitions) },
      { title: "Replicas", class: "num wide", cell: (cache) => cache.replication_factor },
      { title: "Keys", class: "num", cell: ({ name }) => lazyCell(details.get(name), keyCount) },
      { title: "Size", class: "num", cell: ({ name }) => lazyCell(details.get(name), cacheSize) },
    ],
  });
  return () => [
    pageHeader(
      "Caches",
      "Every replica holds its partition's keys in memory.",
      may.topic("manage") && button("Create cache", () => createTopic("cache"), { class: "primary" }),
    ),
    h(
      "div.card",
      loaded(topics, (all) =>
        table.draw(
          all.filter((topic) => topic.kind === "cache"),
          undefined,
          listingNote(topics),
        ),
      ),
    ),
    errors(),
  ];
}
