// The cluster's nodes, replica moves and backups.

import { get, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import {
  NONE,
  atLeast,
  bytes,
  count,
  duration,
  isInternal,
  plural,
  sentence,
  shortName,
  since,
  time,
} from "../lib/format.js";
import { may } from "../lib/identity.js";
import { pollTraffic } from "../lib/traffic.js";
import { gapNotice } from "../ui/activity.js";
import { confirm, perform } from "../ui/dialog.js";
import { Table } from "../ui/table.js";
import { badge, card, chips, facts, loaded, meter, nameLink, pageHeader, rowButton } from "../ui/widgets.js";
import { backupPoints } from "./backup-points.js";
import { backupCard } from "./cluster-backup.js";
import { clusterMap, nodeState } from "./cluster-map.js";
import { shardTable } from "./cluster-shards.js";
import { zoneCard } from "./cluster-zones.js";

/** @param {Api.Node} node */
function reachability({ is_reached, detour_node, unreached_why }) {
  if (is_reached) return "yes";
  return `${detour_node ? `only through node ${detour_node}` : "no"}: ${unreached_why ?? "unknown reason"}`;
}

/** @import { Resource, Scope } from "../lib/scope.js" */

/** @param {Api.Node} node */
const eligibility = (node) => (node.eligible ? "Eligible" : `Not eligible: ${node.reasons.join("; ")}`);

/** @param {Api.Node} node */
const nodeDetails = (node) =>
  facts([
    [
      "State",
      node.state === "unknown"
        ? "unknown until the catalog has a leader"
        : node.state_since_ms === 0
          ? node.state
          : `${node.state} since ${time(node.state_since_ms)}`,
    ],
    ["Placement", eligibility(node)],
    ["Reachable", reachability(node)],
    ["Cannot reach", node.cannot_reach.map((id) => `node ${id}`).join(", ")],
    ["Roles", node.roles.join(", ")],
    ["Listeners", chips(Object.entries(node.listeners).flatMap(([name, all]) => all.map((one) => `${name}: ${one}`)))],
    ["Peer address", node.peer_address],
    ["Region and zone", [node.region, node.zone].filter(Boolean).join(", ")],
    ["Labels", chips(Object.entries(node.labels).map(([name, value]) => `${name}=${value}`))],
    ["Weight", node.weight],
    ["Version", `${node.version ?? "unknown"}, incarnation ${node.incarnation}`],
  ]);

/** @param {Api.Node} node @param {() => Promise<void>} refresh */
function nodeAction({ id, intent, leads, unknown_leaders }, refresh) {
  const led = unknown_leaders > 0 ? "all partitions that it leads" : plural(leads, "partition");
  /** @param {string} verb @param {string} outcome */
  const action = (verb, outcome) => () =>
    send("POST", `nodes/${id}/${verb}`)
      .then(refresh)
      .then(() => outcome);
  if (intent !== "serve")
    return rowButton("Resume", `node ${id}`, () => perform(action("resume", `Resumed node ${id}`)));
  return rowButton("Drain", `node ${id}`, () =>
    confirm({
      title: `Drain node ${id}?`,
      text:
        `It transfers the leadership of ${led}, and accepts no new replicas until you resume it. ` +
        "It keeps its data.",
      submit: "Drain",
      action: action("drain", `Draining node ${id}`),
    }),
  );
}

/** @param {() => Promise<void>} refresh @returns {Table<Api.Node>} */
const nodeTable = (refresh) =>
  new Table({
    noun: "nodes",
    key: (node) => `node ${node.id}`,
    expand: nodeDetails,
    columns: [
      { title: "Node", class: "nowrap", cell: (node) => h("strong", `Node ${node.id}`), sort: (node) => node.id },
      { title: "State", cell: (node) => badge(...nodeState(node)), sort: (node) => nodeState(node)[0] },
      { title: "Visibility", class: "wide", cell: (node) => (node.is_private ? "private" : "public") },
      { title: "Zone", class: "wide nowrap", cell: (node) => node.zone ?? NONE, sort: (node) => node.zone ?? "" },
      {
        title: "Leaders",
        class: "num wide",
        cell: (node) => atLeast(node.leads, node.unknown_leaders > 0),
        sort: (node) => node.leads,
      },
      { title: "Replicas", class: "num wide", cell: (node) => count(node.holds), sort: (node) => node.holds },
      { title: "Heartbeat", class: "num wide", cell: (node) => duration(node.heartbeat_age_ms) },
      { title: "Placement", class: "wide", cell: eligibility },
      { title: "", cell: (node) => may.manageNode(node.id) && nodeAction(node, refresh) },
    ],
  });

const NEARLY_FULL = 0.85;

/** @param {number} used @param {number} total */
function usage(used, total) {
  const bar = meter(used / total, used / total >= NEARLY_FULL ? "bad" : "info");
  return total ? h("div.usage", h("span", `${bytes(used)} `, h("span.nowrap", `of ${bytes(total)}`)), bar) : NONE;
}

/** @param {Api.NodeTraffic} node */
const memoryPools = ({ memory_pools: pools }) =>
  pools.length === 0
    ? "Brokers before 0.5.0 report no memory pools."
    : h(
        "div.stack",
        h("p", "Memory pools borrow from one budget, so their limits overlap. A setting may cap a pool further."),
        facts(pools.map((pool) => [sentence(pool.name), usage(pool.used_bytes, pool.limit_bytes)])),
      );

/**
 * @param {string} title @param {(node: Api.NodeTraffic) => [used: number, total: number]} read
 * @returns {import("../ui/table.js").Column<Api.NodeTraffic>}
 */
const usageColumn = (title, read) => ({
  title,
  sort: (node) => read(node)[0] / read(node)[1] || 0,
  cell: (node) => usage(...read(node)),
});

/** @returns {Table<Api.NodeTraffic>} */
const resourceTable = () =>
  new Table({
    noun: "responding nodes",
    key: ({ node }) => `the memory of node ${node}`,
    expand: memoryPools,
    columns: [
      { title: "Node", class: "nowrap", cell: ({ node }) => h("strong", `Node ${node}`) },
      usageColumn("Disk", (node) => [node.volume_bytes - node.volume_free_bytes, node.volume_bytes]),
      usageColumn("Memory", (node) => [node.memory_bytes, node.memory_limit_bytes]),
      { title: "Connections", class: "num wide", cell: (node) => count(node.connections) },
    ],
  });

/** @param {Api.Move} move */
function direction({ from_node: from, to_node: to }) {
  if (from && to) return `node ${from} → node ${to}`;
  return to ? `add on node ${to}` : `remove from node ${from}`;
}

/** @param {string} name */
const topicName = (name) => (isInternal(name) ? h("strong", shortName(name)) : nameLink("topics", name));

/** @returns {Table<Api.Move>} */
const moveTable = () =>
  new Table({
    noun: "moves in flight",
    hint: "Replicas move when nodes join, leave or fail.",
    pageSize: 10,
    key: (move) => `${move.topic} ${move.partition} ${direction(move)}`,
    columns: [
      { title: "Partition", cell: (move) => [topicName(move.topic), ` / ${move.partition}`] },
      { title: "Move", class: "nowrap", cell: direction },
      { title: "Reason", class: "wide nowrap", cell: (move) => sentence(move.reason.replaceAll("_", " ")) },
      { title: "Phase", class: "wide", cell: (move) => badge(move.is_copying ? "copying" : "switching", "info") },
      { title: "Running for", class: "num wide", cell: (move) => since(move.started_ms) },
    ],
  });

/** @param {Scope} scope */
export function clusterPage(scope) {
  const traffic = pollTraffic(scope);
  /** @type {Resource<Api.List<Api.Node>>} */
  const nodes = scope.poll(3000, (signal) => get("nodes", signal));
  /** @type {Resource<Api.Moves>} */
  const moves = scope.poll(5000, (signal) => get("moves", signal));
  /** @type {Resource<Api.Cluster>} */
  const cluster = scope.poll(5000, (signal) => get("cluster", signal));
  const [nodeRows, resourceRows, moveRows] = [nodeTable(nodes.refresh), resourceTable(), moveTable()];
  const [shardRows, zones] = [shardTable(), zoneCard()];
  /** @type {import("../lib/dom.js").View | undefined} */
  let points;
  return () => [
    pageHeader("Cluster", "Public brokers serve clients, and forward their requests to private ones."),
    h(
      "div.stack",
      loaded(nodes, ({ items }) => [
        card("Map", clusterMap(items, traffic.error ? undefined : traffic.data)),
        card("Nodes", nodeRows.draw(items)),
      ]),
    ),
    backupCard(cluster),
    cluster.data?.backup?.enabled && may.manageCluster() && (points ??= backupPoints(scope, cluster.refresh))(),
    card(
      "Disk and memory",
      loaded(traffic, (all) => [gapNotice(all), resourceRows.draw(all.counters)]),
    ),
    card(
      "Load by shard",
      loaded(traffic, (all) => [gapNotice(all), shardRows.draw(all.counters)]),
    ),
    zones(traffic.data),
    card(
      "Replica moves",
      loaded(moves, ({ items, total }) =>
        moveRows.draw(items, undefined, total > items.length && `${plural(total, "move")} in all`),
      ),
      moves.data?.paused && badge("paused", "warn"),
    ),
  ];
}
