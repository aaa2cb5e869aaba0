// The forms that declare, bind and delete AMQP's exchanges and queues.

import { amqpPath, argumentLines, parseArguments, vhostOf } from "../lib/amqp.js";
import { get, send } from "../lib/api.js";
import { plural } from "../lib/format.js";
import { checkbox, plainChoices, tableField, vhostField } from "../ui/amqp.js";
import { confirm, field, fieldRow, loadThenOpen, openDialog } from "../ui/dialog.js";

/** @typedef {() => Promise<void>} Refresh */

const ROUTING_KINDS = ["direct", "fanout", "topic", "headers", "x-consistent-hash"];
const DELAYED = "x-delayed-message";

const nameRow = () => fieldRow(field("name", "Name", { required: true }), vhostField());

/** @param {import("../ui/dialog.js").Values} values @param {Api.AmqpArguments} chosen Arguments of other fields. */
const declaration = (values, chosen) => ({
  name: values.name,
  durable: Boolean(values.durable),
  auto_delete: Boolean(values.auto_delete),
  arguments: { ...chosen, ...parseArguments(values.arguments) },
});

/** @param {Refresh} refresh */
export const declareExchange = (refresh) =>
  openDialog({
    title: "Declare an exchange",
    submit: "Declare",
    content: ({ kind }) => [
      nameRow(),
      fieldRow(
        field("kind", "Type", { choices: plainChoices([...ROUTING_KINDS, DELAYED]) }),
        kind === DELAYED && field("routing", "Routes as", { choices: plainChoices(ROUTING_KINDS) }),
      ),
      fieldRow(
        checkbox("durable", "Durable", true),
        checkbox("auto_delete", "Auto-delete"),
        checkbox("internal", "Internal"),
      ),
      tableField("arguments", "Arguments", "alternate-exchange=unrouted"),
    ],
    action: async (values) => {
      await send("POST", amqpPath(values.vhost, "exchanges"), {
        ...declaration(values, { "x-delayed-type": values.routing }),
        kind: values.kind,
        internal: Boolean(values.internal),
      });
      await refresh();
      return `Declared ${values.name}`;
    },
  });

/** @param {Refresh} refresh */
export const declareQueue = (refresh) =>
  openDialog({
    title: "Declare a queue",
    submit: "Declare",
    content: () => [
      nameRow(),
      field("kind", "Type", { choices: [["", "unspecified"], ...plainChoices(["classic", "quorum"])] }),
      fieldRow(checkbox("durable", "Durable", true), checkbox("auto_delete", "Auto-delete")),
      tableField("arguments", "Arguments", "x-dead-letter-exchange=dlx\nx-message-ttl=60000"),
    ],
    action: async (values) => {
      const queue = declaration(values, { "x-queue-type": values.kind || undefined });
      await send("POST", amqpPath(values.vhost, "queues"), queue);
      await refresh();
      return `Declared ${values.name}`;
    },
  });

/** @param {"exchange" | "queue"} kind @param {Api.AmqpDeclaration} one @param {string} lost @param {Refresh} refresh */
const confirmDeletion = (kind, one, lost, refresh) =>
  confirm({
    title: `Delete ${one.name}?`,
    text: `This deletes the ${kind} from the virtual host ${vhostOf(one)}, with ${lost}. It cannot be undone.`,
    submit: `Delete ${kind}`,
    name: one.name.trim(),
    action: async () => {
      await send("DELETE", amqpPath(one.namespace, `${kind}s`, one.name));
      await refresh();
      return `Deleted ${one.name}`;
    },
  });

/** @param {Api.AmqpExchange} one @param {Refresh} refresh */
export const deleteExchange = (one, refresh) => confirmDeletion("exchange", one, "its bindings", refresh);

/** @param {Api.AmqpQueue} one @param {Refresh} refresh */
export const deleteQueue = (one, refresh) =>
  loadThenOpen(
    () => get(amqpPath(one.namespace, "queues", one.name)),
    (/** @type {Api.AmqpQueue} */ { counts }) => {
      const messages = counts ? plural(counts.ready + counts.leased + counts.waiting, "message") : "all messages";
      confirmDeletion("queue", one, `its bindings and ${messages}`, refresh);
    },
  );

/** @param {Refresh} refresh @param {{ namespace: string, name: string }} [queue] Fixes the destination. */
export const bind = (refresh, queue) =>
  openDialog({
    title: queue ? `Bind ${queue.name}` : "Add a binding",
    submit: "Bind",
    content: () => [
      fieldRow(field("source", "Source exchange", { required: true }), vhostField(queue?.namespace)),
      !queue &&
        fieldRow(
          field("destination", "Destination", { required: true }),
          field("kind", "Kind", { choices: plainChoices(["queue", "exchange"]) }),
        ),
      field("routing_key", "Routing key", {
        hint: "A pattern for a topic exchange, and a weight for a consistent-hash exchange.",
      }),
      tableField("arguments", "Arguments", "x-match=all"),
    ],
    action: async ({ vhost, source, destination = queue?.name, kind, routing_key, ...values }) => {
      const binding = { source, destination, to_exchange: kind === "exchange", routing_key };
      await send("POST", amqpPath(vhost, "bind"), { ...binding, arguments: parseArguments(values.arguments) });
      await refresh();
      return `Bound ${destination} to ${source}`;
    },
  });

/** @param {Api.AmqpBinding} listed @param {Refresh} refresh */
export function unbind({ namespace, ...binding }, refresh) {
  const conditions = [`the routing key "${binding.routing_key}"`, ...argumentLines(binding.arguments)];
  confirm({
    title: `Unbind ${binding.destination} from ${binding.source}?`,
    text: `This removes the binding with ${conditions.join(", ")}. Messages that it has routed stay.`,
    submit: "Unbind",
    action: async () => {
      await send("POST", amqpPath(namespace, "unbind"), binding);
      await refresh();
      return `Unbound ${binding.destination} from ${binding.source}`;
    },
  });
}
