// The cells and form fields that the AMQP pages share.

import { argumentLines, vhostOf } from "../lib/amqp.js";
import { h } from "../lib/dom.js";
import { field } from "./dialog.js";
import { badge, loaded } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Resource } from "../lib/scope.js" */
/** @import { Column, Table } from "./table.js" */

export const POLL_MS = 15_000;

/** @param {string} text */
export const preview = (text) => h("div.preview.key", { title: text }, text);

/** @param {Record<string, boolean>} flags */
export const badges = (flags) =>
  h(
    "span.chips.nowrap",
    Object.keys(flags).map((name) => flags[name] && badge(name)),
  );

/** @param {Api.AmqpArguments} all */
export const argumentBlock = (all) => Object.keys(all).length > 0 && h("pre", argumentLines(all).join("\n"));

/** @type {Column<{ namespace: string }>} */
export const VHOST = { title: "Virtual host", class: "wide", cell: (one) => preview(vhostOf(one)), sort: vhostOf };

/** @template T @param {Resource<T[]>} list @param {Table<T>} table @param {Child} [tools] */
export const listView = (list, table, tools) => () =>
  h(
    "div.card",
    loaded(list, (rows) => table.draw(rows, tools, list.isPartial && "Loading more…")),
  );

/** @param {string} [namespace] Fixes it. */
export const vhostField = (namespace) =>
  field("vhost", "Virtual host", {
    required: true,
    value: namespace ? vhostOf({ namespace }) : "/",
    readonly: Boolean(namespace),
  });

/** @param {string} name @param {string} label @param {string} placeholder @param {Api.AmqpArguments} [current] */
export const tableField = (name, label, placeholder, current = {}) =>
  field(name, label, {
    rows: 3,
    placeholder,
    value: argumentLines(current).join("\n"),
    hint: 'One NAME=VALUE per line. 5 is a number and "5" a string.',
  });

/** @param {string} name @param {string} label */
export const checkbox = (name, label, checked = false) => field(name, label, { type: "checkbox", checked });

/** @param {string[]} values @returns {[string, string][]} */
export const plainChoices = (values) => values.map((value) => [value, value]);
