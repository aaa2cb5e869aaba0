// Client connections, and the sessions that gateways forward for them.

import { get, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { NONE, atLeast, byteRate, bytes, compact, count, duration, plural } from "../lib/format.js";
import { nodeGap } from "../lib/gaps.js";
import { may } from "../lib/identity.js";
import { confirm } from "../ui/dialog.js";
import { Table } from "../ui/table.js";
import { facts, loaded, muted, pageHeader, rowButton, select } from "../ui/widgets.js";

/** @import { Scope } from "../lib/scope.js" */
/** @typedef {"requests" | "received_bytes" | "sent_bytes"} Total */
/** @typedef {Api.Connection & { key: string }} Keyed */
/** @typedef {Keyed & { rates: Record<"requests" | "in" | "out", number> }} Row */

/** @type {Record<string, string>} */
const PROTOCOLS = { native: "Native", kafka: "Kafka", resp: "Redis", amqp: "AMQP", http: "HTTP" };
/** @type {[string, string][]} */
const KINDS = [
  ["", "All"],
  ["direct", "Direct"],
  ["forwarded", "Forwarded"],
  ["http", "HTTP API"],
];

/** @param {Api.Connection} connection */
const kindOf = ({ via_node, listener }) => (via_node ? "forwarded" : listener === "(http)" ? "http" : "direct");

/** Such as "via node 1 for user ann". @param {Api.Connection} connection */
function route(connection) {
  const way = { forwarded: `via node ${connection.via_node}`, http: "over HTTP", direct: "direct" }[kindOf(connection)];
  return connection.principal ? `${way} for ${connection.principal}` : way;
}

/** Sessions of the HTTP API can share an address, so they are numbered. @param {Api.Connection[]} all */
function withKeys(all) {
  const seen = new Map();
  return all.map((one) => {
    const name = `${one.node} ${one.via_node} ${one.address}`;
    seen.set(name, (seen.get(name) ?? 0) + 1);
    return { ...one, key: one.id ?? `${name} ${seen.get(name)}` };
  });
}

/** Adds the rates since the previous reading, or else since it opened. @param {Keyed} now @param {Row} [last] */
function withRates(now, last) {
  const then = last && last.age_ms < now.age_ms ? last : undefined;
  const seconds = Math.max(1, (now.age_ms - (then?.age_ms ?? 0)) / 1000);
  const rate = (/** @type {Total} */ name) => Math.max(0, now[name] - (then?.[name] ?? 0)) / seconds;
  return { ...now, rates: { requests: rate("requests"), in: rate("received_bytes"), out: rate("sent_bytes") } };
}

/**
 * @param {string} title @param {keyof Row["rates"]} rate @param {(value: number) => string} format
 * @returns {import("../ui/table.js").Column<Row>}
 */
const rateColumn = (title, rate, format) => ({
  title,
  class: "num wide",
  cell: ({ rates }) => format(rates[rate]),
  sort: ({ rates }) => rates[rate],
});

/** Replaces the rate columns on a narrow screen. @param {Row} one */
const rateSummary = ({ rates }) =>
  h(
    "small.rates",
    h("span", `${compact(rates.requests)} requests/s`),
    h("span", `In ${byteRate(rates.in)}`),
    h("span", `Out ${byteRate(rates.out)}`),
  );

/** @param {Api.Connection} one */
const protocolOf = (one) => PROTOCOLS[one.protocol ?? ""] ?? NONE;

/** @param {Row} one */
const details = (one) =>
  facts([
    ["Protocol", protocolOf(one)],
    ["Library", one.library ?? NONE],
    ["Node", one.node],
    ["Listener", kindOf(one) === "http" ? (one.http_listener ?? "admin port") : (one.listener ?? NONE)],
    ["Open for", duration(one.age_ms)],
    ["Subscriptions", count(one.subscriptions)],
    ["Requests", `${count(one.requests)}, with ${count(one.requests_in_flight)} in flight`],
    ["Received", `${bytes(one.received_bytes)}, now ${byteRate(one.rates.in)}`],
    ["Sent", `${bytes(one.sent_bytes)}, now ${byteRate(one.rates.out)}`],
  ]);

/** @param {Api.Connection} connection @param {() => Promise<void>} refresh */
const close = ({ id, address, node, subscriptions }, refresh) =>
  confirm({
    title: `Close the connection from ${address}?`,
    text:
      `This closes 1 connection to node ${node} with ${plural(subscriptions, "subscription")}. ` +
      "Most clients reconnect; to keep one out, delete its user or key.",
    submit: "Close connection",
    action: async () => {
      await send("DELETE", `connections/${id}`);
      await refresh();
      return `Closed the connection from ${address}`;
    },
  });

/** @param {Api.Connections} connections */
function totalNote({ items, total, unavailable_nodes: silent }) {
  const all = atLeast(total, silent.length > 0, (value) => plural(value ?? 0, "connection"));
  return total > items.length ? `${all}, of which ${count(items.length)} are listed` : all;
}

/** @param {Scope} scope */
export function connectionsPage(scope) {
  /** @type {Map<string, Row>} */
  let previous = new Map();
  const connections = scope.poll(5000, async (signal) => {
    /** @type {Api.Connections} */
    const all = await get("connections?limit=1000", signal);
    const items = withKeys(all.items).map((one) => withRates(one, previous.get(one.key)));
    previous = new Map(items.map((one) => [one.key, one]));
    return { ...all, items };
  });
  let kind = "";
  /** @type {Table<Row>} */
  const table = new Table({
    noun: "connections",
    key: (one) => one.key,
    expand: details,
    search: (one) => `${one.client_id} ${one.address} node ${one.node} ${protocolOf(one)} ${route(one)}`,
    columns: [
      {
        title: "Client",
        cell: (one) => [
          h("strong", one.client_id || muted("unnamed")),
          h("small.muted.mono.description", one.address),
          h("div.narrow", route(one)),
          h("div.narrow", rateSummary(one)),
        ],
        sort: (one) => one.client_id,
      },
      { title: "Protocol", class: "wide", cell: protocolOf, sort: protocolOf },
      { title: "Node", class: "num wide", cell: (one) => one.node, sort: (one) => one.node },
      { title: "Route", class: "wide", cell: route, sort: route },
      rateColumn("Requests/s", "requests", compact),
      rateColumn("In", "in", byteRate),
      rateColumn("Out", "out", byteRate),
      { title: "Unsent", class: "num wide", cell: (one) => bytes(one.unsent_bytes), sort: (one) => one.unsent_bytes },
      {
        title: "",
        cell: (one) =>
          one.id && may.manageCluster() && rowButton("Close", one.address, () => close(one, connections.refresh)),
      },
    ],
  });
  return () => [
    pageHeader("Connections", "A forwarded client appears on its gateway, and on each leader that it uses."),
    loaded(connections, (all) =>
      h(
        "div.card",
        table.drawPartial(
          nodeGap(all.unavailable_nodes),
          all.items.filter((one) => !kind || kindOf(one) === kind),
          select("Show", KINDS, kind, (value) => (kind = value)),
          totalNote(all),
        ),
      ),
    ),
  ];
}
