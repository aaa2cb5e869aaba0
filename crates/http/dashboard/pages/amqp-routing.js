// Publishing to an exchange, and previewing where a message would go.

import { amqpPath, exchangeName, parseArguments } from "../lib/amqp.js";
import { send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, pairs, plural } from "../lib/format.js";
import { currentRoute, href } from "../lib/route.js";
import { tableField, vhostField } from "../ui/amqp.js";
import { field, fieldRow, openDialog, valuesOf } from "../ui/dialog.js";
import { Table } from "../ui/table.js";
import { badge, empty, loaded } from "../ui/widgets.js";
import { FORMATS, encodeValue } from "./publish.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

const NUMERIC_PROPERTIES = ["delivery_mode", "priority", "timestamp"];
const PERSISTENT = 2;

/** @param {string} [value] */
const exchangeField = (value) => field("exchange", "Exchange", { value, placeholder: exchangeName("") });

const tableFields = () => [
  tableField("headers", "Headers", "region=eu"),
  field("properties", "Properties", { rows: 3, placeholder: "message_id=4711", hint: "One NAME=VALUE per line." }),
];

/** A message without its body. @param {import("../ui/dialog.js").Values} values */
function envelope({ exchange, routing_key, headers, properties }) {
  const typed = pairs(properties).map(([name, text]) => [
    name,
    NUMERIC_PROPERTIES.includes(name) && /^\d+$/.test(text) ? Number(text) : text,
  ]);
  const table = headers.trim() ? parseArguments(headers) : undefined;
  return {
    exchange,
    routing_key,
    properties: { delivery_mode: PERSISTENT, headers: table, ...Object.fromEntries(typed) },
  };
}

/** @param {Api.AmqpExchange} [exchange] */
export const publishToExchange = (exchange) =>
  openDialog({
    title: "Publish to an exchange",
    submit: "Publish",
    content: () => [
      fieldRow(exchangeField(exchange?.name), vhostField(exchange?.namespace)),
      fieldRow(
        field("routing_key", "Routing key", { autofocus: Boolean(exchange) }),
        field("encoding", "Format", { choices: FORMATS }),
      ),
      field("value", "Body", { rows: 4 }),
      tableFields(),
    ],
    action: async (values) => {
      const message = { ...envelope(values), ...encodeValue(values) };
      const { routed } = await send("POST", amqpPath(values.vhost, "publish"), message);
      if (!routed) throw new Error("no queue matched, so the message was dropped; check the routing key and bindings");
      return `Published to ${exchangeName(values.exchange)}`;
    },
  });

/** @param {Scope} scope */
export function routingTab(scope) {
  const given = currentRoute().parameters;
  /** Unset after an edit. @type {Resource<{ items: Api.AmqpDestination[], total: number }> | undefined} */
  let route;
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    const values = valuesOf(event);
    route = scope.poll(0, (signal) => send("POST", amqpPath(values.vhost, "route"), envelope(values), signal));
  };
  /** @type {Table<Api.AmqpDestination>} */
  const table = new Table({
    noun: "matching queues",
    hint: "No queue that you may view would get this message.",
    key: (one) => one.topic,
    columns: [
      {
        title: "Queue",
        class: "fill",
        cell: (one) => h("div.preview", h("a", { href: href("queues", one.topic) }, one.queue)),
      },
      { title: "Delivery", cell: (one) => (one.delayed ? badge("delayed", "info") : badge("at once", "good")) },
    ],
  });
  return () =>
    h(
      "div.card",
      h(
        "form.search.routing",
        { onsubmit, oninput: () => (route = undefined) },
        exchangeField(given.get("exchange") ?? ""),
        field("routing_key", "Routing key"),
        field("vhost", "Virtual host", { required: true, value: given.get("vhost") ?? "/" }),
        tableFields(),
        h("button.primary", "Preview"),
      ),
      route
        ? loaded(route, ({ items, total }) =>
            table.draw(items, undefined, total > items.length && `${count(items.length)} of ${plural(total, "queue")}`),
          )
        : empty("Preview a route", "This lists the queues that a message would reach, without publishing it."),
    );
}
