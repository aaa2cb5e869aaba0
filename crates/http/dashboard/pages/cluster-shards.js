// Each node's load by shard, and the partitions behind hot shards.

import { h } from "../lib/dom.js";
import { NONE, count, isInternal, plural, shortName } from "../lib/format.js";
import { href } from "../lib/route.js";
import { Table } from "../ui/table.js";
import { badge, muted } from "../ui/widgets.js";

/** The broker's `SATURATED_PERCENT`. */
const HOT_PERCENT = 85;
/** The hot shards that a node's row names. Its details have all of them. */
const NAMED_MAX = 4;

/** @param {Api.ShardLoad} load */
const isHot = (load) => load.busy_percent >= HOT_PERCENT;

/** @param {Api.ShardLoad} load */
function busiestPartition({ busiest_topic: topic, busiest_partition: partition, busiest_percent: percent }) {
  if (topic === null) return undefined;
  const name = `${shortName(topic)} / ${partition}`;
  return [
    isInternal(topic) ? h("strong", name) : h("a.name", { href: href("topics", topic, { tab: "partitions" }) }, name),
    muted(` (${percent}% of the work)`),
  ];
}

/** @param {Api.ShardLoad} load */
function bar(load) {
  const title = `Shard ${load.shard}: ${load.busy_percent}% CPU`;
  return h("span", { role: "img", title, class: isHot(load) ? "bad" : "info", vars: { fill: `${load.busy_percent}%` } });
}

/** @param {Api.ShardLoad} load */
const hotShard = (load) =>
  h(
    "p",
    { key: load.shard },
    badge(`Shard ${load.shard} is hot`, "bad"),
    " ",
    busiestPartition(load) ?? muted("Its partitions are idle."),
  );

/** @param {Api.NodeTraffic} node */
function summary({ shards, planned_shard_moves: moves }) {
  if (shards.length === 0) return muted("Brokers before 0.6.0 report no shards.");
  const peak = Math.max(...shards.map((load) => load.busy_percent));
  const hot = shards.filter(isHot);
  return h(
    "div.shards",
    h("div.bars", shards.map(bar)),
    h(
      "small.muted",
      `${plural(shards.length, "shard")}, up to ${peak}% CPU`,
      moves > 0 && `; ${plural(moves, "move")} planned`,
    ),
    hot.slice(0, NAMED_MAX).map(hotShard),
    hot.length > NAMED_MAX && muted(`and ${plural(hot.length - NAMED_MAX, "more hot shard")}`),
  );
}

/**
 * @param {string} title @param {(load: Api.ShardLoad) => number} read
 * @returns {import("../ui/table.js").Column<Api.ShardLoad>}
 */
const countColumn = (title, read) => ({ title, class: "num wide", sort: read, cell: (load) => count(read(load)) });

/** @returns {Table<Api.ShardLoad>} */
const detailTable = () =>
  new Table({
    noun: "shards",
    pageSize: 16,
    key: (load) => `shard ${load.shard}`,
    columns: [
      { title: "Shard", cell: (load) => load.shard, sort: (load) => load.shard },
      { title: "CPU", class: "num", cell: (load) => `${load.busy_percent}%`, sort: (load) => load.busy_percent },
      countColumn("Leaders", (load) => load.leaders),
      countColumn("Replicas", (load) => load.replicas),
      countColumn("Connections", (load) => load.connections),
      { title: "Busiest partition", cell: (load) => busiestPartition(load) ?? NONE },
    ],
  });

/** @returns {Table<Api.NodeTraffic>} */
export function shardTable() {
  /** By node, so that each keeps its order and page. @type {Record<number, Table<Api.ShardLoad>>} */
  const details = {};
  return new Table({
    noun: "shard loads",
    key: ({ node }) => `the shards of node ${node}`,
    expand: ({ node, shards }) => (details[node] ??= detailTable()).draw(shards),
    columns: [
      { title: "Node", class: "nowrap", cell: ({ node }) => h("strong", `Node ${node}`) },
      { title: "CPU in the last second", class: "fill", cell: summary },
    ],
  });
}
