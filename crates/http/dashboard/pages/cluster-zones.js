// The traffic between zones by purpose, and the share of reads that followers serve.

import { h } from "../lib/dom.js";
import { atLeast, byteRate, bytes, sentence, sum } from "../lib/format.js";
import { Table } from "../ui/table.js";
import { card } from "../ui/widgets.js";

/** @typedef {{ purpose: string, total: number, rate: number | undefined, isPartial: boolean }} Row */

/** @param {Api.NodeTraffic[]} nodes */
function followerShare(nodes) {
  const [served, delivered] = [sum(nodes, (n) => n.follower_read_bytes), sum(nodes, (n) => n.delivered_bytes)];
  if (delivered === 0) return "The brokers have delivered no records since they started.";
  return `Followers have served ${bytes(served)} of the ${bytes(delivered)} delivered, without fetching it from a leader.`;
}

/** The card is absent until bytes have crossed between zones. */
export function zoneCard() {
  /** @type {Table<Row>} */
  const table = new Table({
    noun: "purposes",
    key: (row) => row.purpose,
    columns: [
      { title: "Purpose", cell: (row) => sentence(row.purpose) },
      { title: "Now", class: "num", cell: (row) => atLeast(row.rate, row.isPartial, byteRate) },
      {
        title: "Since the brokers started",
        class: "num",
        cell: (row) => atLeast(row.total, row.isPartial, bytes),
        sort: (row) => row.total,
      },
    ],
  });
  /** @param {import("../lib/traffic.js").Traffic | undefined} traffic */
  return (traffic) => {
    const nodes = traffic?.counters ?? [];
    const rows = [...new Set(nodes.flatMap((node) => Object.keys(node.cross_zone_bytes)))].map((purpose) => ({
      purpose,
      total: sum(nodes, (node) => node.cross_zone_bytes[purpose] ?? 0),
      rate: traffic?.now?.crossZone.get(purpose),
      isPartial: Boolean(traffic?.unavailable_nodes.length || traffic?.now?.isPartial),
    }));
    if (rows.every((row) => row.total === 0)) return undefined;
    return card("Traffic between zones", h("div.stack", h("p", followerShare(nodes)), table.draw(rows)));
  };
}
