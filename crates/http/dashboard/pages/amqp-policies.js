// AMQP's policies and operator policies.

import { amqpPath, argumentLines, parseArguments, vhostOf } from "../lib/amqp.js";
import { query, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { may, mayAmqp } from "../lib/identity.js";
import { POLL_MS, VHOST, argumentBlock, listView, plainChoices, preview, tableField, vhostField } from "../ui/amqp.js";
import { confirm, field, fieldRow, openDialog } from "../ui/dialog.js";
import { Table } from "../ui/table.js";
import { badge, button, facts, rowButton } from "../ui/widgets.js";

/** @typedef {import("../lib/scope.js").Resource<Api.AmqpPolicy[]>} Policies */

const QUEUE_TARGETS = ["queues", "classic_queues", "quorum_queues"];

/** @param {Pick<Api.AmqpPolicy, "namespace" | "name" | "operator">} one */
const pathOf = ({ namespace, name, operator }) =>
  amqpPath(namespace, "policies", name) + query({ operator: String(operator) });

/** @param {boolean} operator */
const noun = (operator) => (operator ? "operator policy" : "policy");

/** @param {Api.AmqpPolicy} one */
const label = (one) => `${noun(one.operator)} ${one.name}`;

/** @param {Policies} list @param {boolean} operator @param {Api.AmqpPolicy} [current] */
function edit(list, operator, current) {
  const targets = new Set([...QUEUE_TARGETS, ...(operator ? [] : ["exchanges", "all"]), current?.apply_to ?? "queues"]);
  openDialog({
    title: current ? `Edit ${label(current)}` : `New ${noun(operator)}`,
    submit: "Save",
    content: () => [
      fieldRow(
        field("name", "Name", { required: true, value: current?.name, readonly: Boolean(current) }),
        vhostField(current?.namespace),
      ),
      field("pattern", "Pattern", {
        // An empty one matches every name, which should not happen by accident.
        required: current?.pattern !== "",
        value: current?.pattern,
        hint: "A regular expression. It matches anywhere in a name unless it has ^ or $.",
      }),
      fieldRow(
        field("apply_to", "Apply to", { choices: plainChoices([...targets]), value: current?.apply_to }),
        field("priority", "Priority", { type: "number", required: true, value: current?.priority ?? 0 }),
      ),
      tableField(
        "definition",
        "Definition",
        operator ? "max-length=100000" : "dead-letter-exchange=dlx",
        current?.definition,
      ),
      h("p.muted", "It also applies to existing queues, where a length limit or an expiry can remove messages."),
    ],
    action: async ({ vhost, name, pattern, apply_to, priority, definition }) => {
      const path = pathOf({ namespace: vhost, name, operator });
      if (!current && list.data?.some((one) => one.name === name && pathOf(one) === path))
        throw new Error(`the ${noun(operator)} ${name} exists; edit it, or choose another name`);
      await send("PUT", path, {
        pattern,
        apply_to,
        priority: Number(priority),
        definition: parseArguments(definition),
      });
      await list.refresh();
      return `Saved ${name}`;
    },
  });
}

/** @param {Policies} list @param {Api.AmqpPolicy} one */
const remove = (list, one) =>
  confirm({
    title: `Delete ${label(one)}?`,
    text: `Its queues and exchanges lose ${Object.keys(one.definition).join(", ")}, and get the next matching policy.`,
    submit: "Delete policy",
    action: async () => {
      await send("DELETE", pathOf(one));
      await list.refresh();
      return `Deleted ${one.name}`;
    },
  });

/** @param {import("../lib/scope.js").Scope} scope */
export function policiesTab(scope) {
  /** @type {Policies} */
  const list = scope.list(POLL_MS, "amqp/policies");
  /** @type {Table<Api.AmqpPolicy>} */
  const table = new Table({
    noun: "policies",
    hint: "A policy sets dead-lettering, limits and expiry for the queues whose names match.",
    key: (/** @type {Api.AmqpPolicy} */ one) => `${label(one)} in ${one.namespace}`,
    search: (one) => [label(one), vhostOf(one), one.pattern, ...argumentLines(one.definition)].join(" "),
    expand: (one) =>
      facts([
        ["Virtual host", vhostOf(one)],
        ["Name", one.name],
        ["Pattern", h("code", one.pattern)],
        ["Applies to", one.apply_to],
        ["Priority", one.priority],
        ["Definition", argumentBlock(one.definition)],
      ]),
    columns: [
      {
        title: "Policy",
        cell: (one) => [preview(one.name), one.operator && badge("operator", "info")],
        sort: (one) => one.name,
      },
      VHOST,
      { title: "Pattern", class: "wide", cell: (one) => preview(one.pattern) },
      { title: "Applies to", class: "wide nowrap", cell: (one) => one.apply_to },
      { title: "Priority", class: "num wide", cell: (one) => one.priority, sort: (one) => one.priority },
      { title: "Definition", class: "fill", cell: (one) => h("div.preview", argumentLines(one.definition).join(", ")) },
      {
        title: "",
        cell: (one) =>
          (one.operator ? may.manageTenant(one.namespace) : mayAmqp.setPolicy(one.namespace)) && [
            rowButton("Edit", label(one), () => edit(list, one.operator, one)),
            rowButton("Delete", label(one), () => remove(list, one)),
          ],
      },
    ],
  });
  return listView(list, table, [
    may.manageTenant() && button("Add operator policy", () => edit(list, true)),
    mayAmqp.setPolicy() && button("Add policy", () => edit(list, false), { class: "primary" }),
  ]);
}
