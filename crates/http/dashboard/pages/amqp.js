// AMQP's exchanges, bindings and queue declarations.

import { pollActivity } from "../lib/activity.js";
import { amqpPath, argumentLines, exchangeName, vhostOf } from "../lib/amqp.js";
import { get, getAll, nameParts, query } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { atLeast, compact, count } from "../lib/format.js";
import { mayAmqp } from "../lib/identity.js";
import { href } from "../lib/route.js";
import { gapNotice } from "../ui/activity.js";
import { POLL_MS, VHOST, argumentBlock, badges, listView, preview } from "../ui/amqp.js";
import { Table } from "../ui/table.js";
import { button, facts, lazyCell, loaded, muted, pageHeader, rowButton, tabs } from "../ui/widgets.js";
import { bind, declareExchange, declareQueue, deleteExchange, deleteQueue, unbind } from "./amqp-forms.js";
import { policiesTab } from "./amqp-policies.js";
import { publishToExchange, routingTab } from "./amqp-routing.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Resource, Scope } from "../lib/scope.js" */
/** @import { Column } from "../ui/table.js" */

/** The types of the exchanges that every virtual host has. */
const PREDECLARED = new Map([
  ["", "direct"],
  ["amq.direct", "direct"],
  ["amq.fanout", "fanout"],
  ["amq.topic", "topic"],
  ["amq.headers", "headers"],
  ["amq.match", "headers"],
]);

/** @param {{ namespace: string, arguments: Api.AmqpArguments }} one @param {[string, Child][]} own */
const details = (one, own) =>
  facts([["Virtual host", vhostOf(one)], ...own, ["Arguments", argumentBlock(one.arguments)]]);

/** @param {string | null | undefined} name */
const policyLink = (name) => name && h("a", { href: href("amqp", "", { tab: "policies" }) }, name);

/** @param {{ namespace: string, name: string }} one */
const keyOf = (one) => `${one.namespace}/${one.name}`;

/** @param {Api.ExchangeActivity} one @returns {Api.AmqpExchange[]} Empty unless it is predeclared. */
function asPredeclared({ namespace, name }) {
  const kind = PREDECLARED.get(name);
  return kind ? [{ namespace, name, kind, durable: true, auto_delete: false, internal: false, arguments: {} }] : [];
}

/** @param {Column<Api.AmqpExchange>[]} rates @param {() => Promise<void>} refresh @returns {Table<Api.AmqpExchange>} */
function exchangeTable(rates, refresh) {
  /** @param {Api.AmqpExchange} one */
  const flags = (one) => badges({ durable: one.durable, "auto-delete": one.auto_delete, internal: one.internal });
  /** @param {Api.AmqpExchange} one */
  const routing = (one) => href("amqp", "", { tab: "routing", vhost: vhostOf(one), exchange: one.name });
  return new Table({
    noun: "exchanges",
    hint: "The default exchange and the predeclared amq.* ones are listed only while clients publish to them.",
    key: keyOf,
    search: (one) => `${exchangeName(one.name)} ${vhostOf(one)} ${one.kind}`,
    expand: (one) =>
      details(one, [
        ["Name", exchangeName(one.name)],
        ["Type", one.kind],
        ["Flags", flags(one)],
        ["Policy", PREDECLARED.has(one.name) ? muted("unknown") : policyLink(one.policy)],
        ["Routing", h("a", { href: routing(one) }, "Preview a route")],
      ]),
    columns: [
      {
        title: "Exchange",
        class: "fill",
        cell: (one) => h("div.preview", exchangeName(one.name)),
        sort: (one) => one.name,
      },
      VHOST,
      { title: "Type", class: "wide nowrap", cell: (one) => one.kind, sort: (one) => one.kind },
      { title: "Flags", class: "wide nowrap", cell: flags },
      ...rates,
      {
        title: "",
        cell: (one) => [
          !one.internal &&
            mayAmqp.publish(one.namespace) &&
            rowButton("Publish", `to ${exchangeName(one.name)}`, () => publishToExchange(one)),
          !PREDECLARED.has(one.name) &&
            mayAmqp.configure(one.namespace) &&
            rowButton("Delete", one.name, () => deleteExchange(one, refresh)),
        ],
      },
    ],
  });
}

/** @param {Scope} scope */
function exchangesTab(scope) {
  /** @type {Resource<Api.AmqpExchange[]>} */
  const list = scope.list(POLL_MS, "amqp/exchanges");
  const activity = pollActivity(scope);
  /** @type {Map<string, Api.ExchangeActivity>} */
  let busy = new Map();
  /** @param {string} title @param {"published" | "routed"} field @returns {Column<Api.AmqpExchange>} */
  const rate = (title, field) => {
    const of = (/** @type {Api.AmqpExchange} */ one) => busy.get(keyOf(one))?.[field] ?? 0;
    return {
      title,
      class: "num wide",
      cell: (one) =>
        lazyCell(activity, ({ isPartial, exchanges }) => atLeast(of(one), isPartial || !exchanges, compact)),
      sort: of,
    };
  };
  const table = exchangeTable([rate("In/s", "published"), rate("Out/s", "routed")], list.refresh);
  const tools = [
    mayAmqp.publish() && button("Publish", () => publishToExchange()),
    mayAmqp.configure() && button("Declare exchange", () => declareExchange(list.refresh), { class: "primary" }),
  ];
  return () => {
    const active = activity.data?.exchanges ?? [];
    busy = new Map(active.map((one) => [keyOf(one), one]));
    const data = list.data?.concat(active.flatMap(asPredeclared));
    return [gapNotice(activity.data), listView({ ...list, data }, table, tools)()];
  };
}

/**
 * @param {() => Promise<void>} refresh
 * @param {Column<Api.AmqpBinding>[]} further The columns after the routing key.
 * @returns {Table<Api.AmqpBinding>}
 */
const bindingTable = (refresh, further) =>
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
      {
        title: "",
        cell: (one) =>
          mayAmqp.bind(one.namespace) &&
          rowButton("Unbind", `${one.destination} from ${one.source}`, () => unbind(one, refresh)),
      },
    ],
  });

/** @param {Scope} scope */
function bindingsTab(scope) {
  const list = scope.list(POLL_MS, "amqp/bindings");
  const table = bindingTable(list.refresh, [
    { title: "Destination", class: "wide", cell: (one) => preview(one.destination), sort: (one) => one.destination },
    { title: "Kind", class: "wide nowrap", cell: (one) => (one.to_exchange ? "exchange" : "queue") },
    VHOST,
  ]);
  return listView(list, table, mayAmqp.bind() && button("Add binding", () => bind(list.refresh), { class: "primary" }));
}

/** @param {Api.AmqpQueue} one */
const queueFlags = (one) => badges({ durable: one.durable, exclusive: one.exclusive, "auto-delete": one.auto_delete });

/** @param {Api.AmqpQueue} one */
const queueDetails = (one) =>
  details(one, [
    ["Name", one.name],
    ["Topic", one.topic],
    ["Flags", queueFlags(one)],
    ["Owner", one.owner_node !== null && `A connection to node ${one.owner_node}`],
    ["Delayed or blocked", count(one.counts?.waiting)],
    ["Policy", policyLink(one.policy)],
    ["Operator policy", policyLink(one.operator_policy)],
    ["From policies", argumentBlock(one.policy_definition)],
  ]);

/** @param {Api.AmqpQueue} one */
const policyNames = (one) => [one.policy, one.operator_policy].filter(Boolean).join(", ");

/** @param {Scope} scope */
function queuesTab(scope) {
  const list = scope.list(POLL_MS, "amqp/queues");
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
    search: (one) => `${one.name} ${vhostOf(one)} ${policyNames(one)}`,
    expand: queueDetails,
    columns: [
      {
        title: "Queue",
        class: "fill",
        cell: (one) => h("div.preview", h("a", { href: href("queues", one.topic) }, one.name)),
        sort: (one) => one.name,
      },
      VHOST,
      { title: "Flags", class: "wide nowrap", cell: queueFlags },
      { title: "Policies", class: "wide", cell: (one) => preview(policyNames(one)), sort: policyNames },
      figure("Ready", "ready"),
      figure("Unacked", "leased"),
      figure("Consumers", "consumers"),
      {
        title: "",
        cell: (one) =>
          !one.exclusive &&
          mayAmqp.configure(one.namespace) &&
          rowButton("Delete", one.name, () => deleteQueue(one, list.refresh)),
      },
    ],
  });
  const declare = button("Declare queue", () => declareQueue(list.refresh), { class: "primary" });
  return listView(list, table, mayAmqp.configure() && declare);
}

/** @param {Api.Topic} topic */
function queueOf(topic) {
  const [tenant, namespace, own] = nameParts(topic.name);
  return { namespace: `${tenant}/${namespace}`, name: topic.amqp_name ?? own };
}

/** The bindings to one queue. @param {Scope} scope @param {Api.Topic} topic */
export function queueBindingsTab(scope, topic) {
  const queue = queueOf(topic);
  const list = scope.poll(POLL_MS, async (signal) => {
    /** @type {Api.AmqpBinding[]} */
    const all = await getAll(`amqp/bindings${query({ namespace: queue.namespace })}`, signal);
    return all.filter((one) => !one.to_exchange && one.destination === queue.name);
  });
  const add = button("Add binding", () => bind(list.refresh, queue));
  return listView(list, bindingTable(list.refresh, []), mayAmqp.bind(queue.namespace) && add);
}

/** One queue's declaration, and the policies in force. @param {Scope} scope @param {Api.Topic} topic */
export function queuePoliciesTab(scope, topic) {
  const { namespace, name } = queueOf(topic);
  const queue = scope.poll(POLL_MS, (signal) => get(amqpPath(namespace, "queues", name), signal));
  return () => h("div.card", loaded(queue, queueDetails));
}

/** @param {Scope} scope */
export function amqpPage(scope) {
  const views = tabs(scope, [
    ["exchanges", "Exchanges", exchangesTab],
    ["bindings", "Bindings", bindingsTab],
    ["queues", "Queues", queuesTab],
    ["policies", "Policies", policiesTab],
    ["routing", "Routing", routingTab],
  ]);
  return () => [pageHeader("AMQP", "Exchanges route messages to queues through their bindings."), views()];
}
