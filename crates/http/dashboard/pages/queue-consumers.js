// The consumers of a work group.

import { get, query } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { NONE, count, duration, plural } from "../lib/format.js";
import { badges, plainChoices, preview } from "../ui/amqp.js";
import { Table } from "../ui/table.js";
import { badge, facts, loaded, muted, select } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */
/** @typedef {Api.Consumer & { at: number }} Row A native worker has no name, only a position. */

/** @param {Api.AmqpConsumer} amqp */
const prefetch = (amqp) => (amqp.prefetch ? count(amqp.prefetch) : "unlimited");

/** @param {Row} consumer */
const details = ({ amqp, priority }) =>
  amqp
    ? facts([
        ["Tag", amqp.tag],
        ["User", amqp.user],
        ["Connection", `${amqp.address} to node ${amqp.node ?? NONE}, channel ${amqp.channel}`],
        ["Prefetch", prefetch(amqp)],
        ["Priority", priority],
        ["Flags", badges({ "auto-ack": amqp.no_ack, "manual ack": !amqp.no_ack, exclusive: amqp.exclusive })],
        ["Acknowledgement timeout", amqp.ack_timeout_ms ? duration(amqp.ack_timeout_ms) : "none"],
      ])
    : muted("Only AMQP consumers report their connection.");

/** @param {Scope} scope @param {string} path The work group's. @param {Api.Topic} topic */
export function consumersTab(scope, path, topic) {
  const partitions = plainChoices(topic.partitions.map((one) => String(one.partition)));
  let partition = "0";
  /** @type {Resource<{ items: Api.Consumer[], total: number }>} */
  const consumers = scope.poll(3000, (signal) => get(`${path}/consumers${query({ partition })}`, signal));
  const choose = (/** @type {string} */ chosen) => {
    partition = chosen;
    // Otherwise an unavailable partition would show the consumers of the previous one.
    Object.assign(consumers, { data: undefined, error: undefined });
    consumers.refresh();
  };
  /** @type {Table<Row>} */
  const table = new Table({
    noun: "consumers",
    hint: "Clients that poll, with basic.get or over HTTP, are not listed.",
    key: ({ amqp, at }) => (amqp ? `${amqp.tag} of ${amqp.address}/${amqp.channel}` : `worker ${at + 1}`),
    search: ({ amqp }) => (amqp ? `${amqp.tag} ${amqp.user} ${amqp.address}` : "native worker"),
    expand: details,
    columns: [
      { title: "Consumer", class: "fill", cell: ({ amqp }) => h("div.preview", amqp?.tag ?? muted("native worker")) },
      { title: "User", class: "wide", cell: ({ amqp }) => preview(amqp?.user || NONE) },
      { title: "Address", class: "wide", cell: ({ amqp }) => preview(amqp?.address || NONE) },
      { title: "Prefetch", class: "num wide", cell: ({ amqp }) => (amqp ? prefetch(amqp) : NONE) },
      { title: "Priority", class: "num wide", cell: (one) => one.priority, sort: (one) => one.priority },
      { title: "Unacked", class: "num", cell: (one) => count(one.leased), sort: (one) => one.leased },
      { title: "State", cell: (one) => (one.standby ? badge("standby") : badge("active", "good")) },
    ],
  });
  return () =>
    h(
      "div.card",
      partitions.length > 1 && h("div.toolbar", select("Partition", partitions, partition, choose)),
      loaded(consumers, ({ items, total }) =>
        table.draw(
          items.map((one, at) => ({ ...one, at })),
          undefined,
          total > items.length && `${count(items.length)} of ${plural(total, "consumer")} listed`,
        ),
      ),
    );
}
