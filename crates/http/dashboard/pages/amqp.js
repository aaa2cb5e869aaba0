// AMQP's exchanges, bindings and queue declarations.

import { getAll, nameParts, query } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { href } from "../lib/route.js";
import { Table } from "../ui/table.js";
import { badge, facts, loaded, muted, pageHeader, tabs } from "../ui/widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Resource, Scope } from "../lib/scope.js" */
/** @import { Column } from "../ui/table.js" */

const POLL_MS = 15_000;
/** Ends the topic name of a queue whose AMQP name is not a valid one. */
const NAME_HASH = /-[0-9a-f]{20}$/;

/** @param {{ namespace: string }} one */
const vhostOf = ({ namespace }) => (namespace === "default/default" ? "/" : namespace.replace(/^default\//, ""));

/** @param {string} text */
const preview = (text) => h("div.preview.key", { title: text }, text);

/** @param {Record<string, boolean>} flags */
const badges = (flags) =>
  h(
    "span.chips.nowrap",
    Object.keys(flags).map((name) => flags[name] && badge(name)),
  );

/** @param {Api.AmqpArguments} all */
const argumentLines = (all) => Object.entries(all).map(([name, value]) => `${name} = ${JSON.stringify(value)}`);

/** @param {{ namespace: string, arguments: Api.AmqpArguments }} one @param {[string, Child][]} own */
function details(one, own) {
  const lines = argumentLines(one.arguments);
  return facts([["Virtual host", vhostOf(one)], ...own, ["Arguments", lines.length > 0 && h("pre", lines.join("\n"))]]);
}

/** @type {Column<{ namespace: string }>} */
const VHOST = { title: "Virtual host", class: "wide", cell: (one) => preview(vhostOf(one)), sort: vhostOf };

/** @template T @param {Resource<T[]>} list @param {Table<T>} table */
const listView = (list, table) => () =>
  h(
    "div.card",
    loaded(list, (rows) => table.draw(rows, undefined, list.isPartial && "Loading more…")),
  );

/** @param {Scope} scope */
function exchangesTab(scope) {
  /** @param {Api.AmqpExchange} one */
  const flags = (one) => badges({ durable: one.durable, "auto-delete": one.auto_delete, internal: one.internal });
  /** @type {Table<Api.AmqpExchange>} */
  const table = new Table({
    noun: "exchanges",
    hint: "Clients declare them. The default exchange and the predeclared amq.* ones are not listed.",
    key: (one) => `${one.namespace}/${one.name}`,
    search: (one) => `${one.name} ${vhostOf(one)} ${one.kind}`,
    expand: (one) =>
      details(one, [
        ["Name", one.name],
        ["Flags", flags(one)],
      ]),
    columns: [
      { title: "Exchange", class: "fill", cell: (one) => h("div.preview", one.name), sort: (one) => one.name },
      VHOST,
      { title: "Type", class: "nowrap", cell: (one) => one.kind, sort: (one) => one.kind },
      { title: "Flags", class: "wide nowrap", cell: flags },
    ],
  });
  return listView(scope.list(POLL_MS, "amqp/exchanges"), table);
}

/** @param {Column<Api.AmqpBinding>[]} further The columns after the routing key. @returns {Table<Api.AmqpBinding>} */
const bindingTable = (further) =>
  new Table({
    noun: "bindings",
    hint: "The default exchange reaches every queue by its name, without a binding.",
    key: (one) =>
      JSON.stringify([one.namespace, one.source, one.routing_key, one.destination, one.to_exchange, one.arguments]),
    search: (one) => [one.source, one.routing_key, one.destination, vhostOf(one)].join(" "),
    expand: (one) =>
      details(one, [
        ["Source exchange", one.source],
        ["Routing key", one.routing_key],
        [one.to_exchange ? "Destination exchange" : "Destination queue", one.destination],
      ]),
    columns: [
      { title: "Source", cell: (one) => preview(one.source), sort: (one) => one.source },
      {
        title: "Routing key",
        class: "fill",
        cell: (one) => h("div.preview", one.routing_key || muted(argumentLines(one.arguments).join(", ") || "empty")),
        sort: (one) => one.routing_key,
      },
      ...further,
    ],
  });

/** @param {Scope} scope */
function bindingsTab(scope) {
  const table = bindingTable([
    { title: "Destination", class: "wide", cell: (one) => preview(one.destination), sort: (one) => one.destination },
    { title: "Kind", class: "wide nowrap", cell: (one) => (one.to_exchange ? "exchange" : "queue") },
    VHOST,
  ]);
  return listView(scope.list(POLL_MS, "amqp/bindings"), table);
}

/** @param {Scope} scope */
function queuesTab(scope) {
  /** @param {Api.AmqpQueue} one */
  const flags = (one) => badges({ durable: one.durable, exclusive: one.exclusive, "auto-delete": one.auto_delete });
  /** @param {string} title @param {keyof Api.AmqpQueueCounts} field @returns {Column<Api.AmqpQueue>} */
  const figure = (title, field) => ({
    title,
    class: field === "ready" ? "num" : "num wide",
    cell: ({ counts }) => (counts ? count(counts[field]) : muted("unknown")),
    sort: ({ counts }) => counts?.[field] ?? -1,
  });
  /** @type {Table<Api.AmqpQueue>} */
  const table = new Table({
    noun: "queues",
    hint: "Every queue appears here, whichever protocol created it.",
    key: (one) => one.topic,
    search: (one) => `${one.name} ${vhostOf(one)}`,
    expand: (one) =>
      details(one, [
        ["Name", one.name],
        ["Topic", one.topic],
        ["Flags", flags(one)],
        ["Owner", one.owner_node !== null && `A connection to node ${one.owner_node}`],
        ["Delayed or blocked", count(one.counts?.waiting)],
      ]),
    columns: [
      {
        title: "Queue",
        class: "fill",
        cell: (one) => h("div.preview", h("a", { href: href("queues", one.topic) }, one.name)),
        sort: (one) => one.name,
      },
      VHOST,
      { title: "Flags", class: "wide nowrap", cell: flags },
      figure("Ready", "ready"),
      figure("Unacked", "leased"),
      figure("Consumers", "consumers"),
    ],
  });
  return listView(scope.list(POLL_MS, "amqp/queues"), table);
}

/** The bindings to one queue. @param {Scope} scope @param {string} topic Its full name. */
export function queueBindingsTab(scope, topic) {
  const [tenant, namespace, own] = nameParts(topic);
  const within = query({ namespace: `${tenant}/${namespace}` });
  let name = NAME_HASH.test(own) ? undefined : own;
  const list = scope.poll(POLL_MS, async (signal) => {
    // That listing asks the leader of every queue, so it is read once, and only for a derived name.
    name ??= (await getAll(`amqp/queues${within}`, signal)).find((one) => one.topic === topic)?.name ?? own;
    /** @type {Api.AmqpBinding[]} */
    const all = await getAll(`amqp/bindings${within}`, signal);
    return all.filter((one) => !one.to_exchange && one.destination === name);
  });
  return listView(list, bindingTable([]));
}

/** @param {Scope} scope */
export function amqpPage(scope) {
  const views = tabs(scope, [
    ["exchanges", "Exchanges", exchangesTab],
    ["bindings", "Bindings", bindingsTab],
    ["queues", "Queues", queuesTab],
  ]);
  return () => [pageHeader("AMQP", "Exchanges route messages to queues through their bindings."), views()];
}
