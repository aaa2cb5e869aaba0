// Client connections, and the sessions that gateways forward for them.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, plural } from "../lib/format.js";
import { Table } from "../ui/table.js";
import { loaded, muted, notice, pageHeader, select } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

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

/** @param {Scope} scope */
export function connectionsPage(scope) {
  /** @type {Resource<Api.Connections>} */
  const connections = scope.poll(5000, (signal) => get("connections?limit=1000", signal));
  let kind = "";
  /** @type {Table<Api.Connection>} */
  const table = new Table({
    noun: "connections",
    key: (one) => `${one.node} ${one.via_node} ${one.address}`,
    search: (one) => `${one.client_id} ${one.address} node ${one.node} ${route(one)}`,
    columns: [
      {
        title: "Client",
        cell: (one) => [h("strong", one.client_id || muted("unnamed")), h("small.muted.mono.description", one.address)],
        sort: (one) => one.client_id,
      },
      { title: "Node", class: "num", cell: (one) => one.node, sort: (one) => one.node },
      { title: "Route", cell: route, sort: route },
      {
        title: "Subscriptions",
        class: "num wide",
        cell: (one) => count(one.subscriptions),
        sort: (one) => one.subscriptions,
      },
      {
        title: "In flight",
        class: "num wide",
        cell: (one) => count(one.requests_in_flight),
        sort: (one) => one.requests_in_flight,
      },
      { title: "Unsent", class: "num wide", cell: (one) => bytes(one.unsent_bytes), sort: (one) => one.unsent_bytes },
    ],
  });
  return () => [
    pageHeader("Connections", "A forwarded client appears on its gateway, and on each leader that it uses."),
    loaded(connections, ({ items, total, unavailable_nodes: silent }) => [
      silent.length > 0 &&
        notice("warn", `No response from ${silent.length === 1 ? "node" : "nodes"} ${silent.join(", ")}.`),
      h(
        "div.card",
        table.draw(
          items.filter((one) => !kind || kindOf(one) === kind),
          select("Show", KINDS, kind, (value) => (kind = value)),
          `${plural(total, "connection")}${total > items.length ? `, of which ${count(items.length)} are listed` : ""}`,
        ),
      ),
    ]),
  ];
}
