// Shows the entries of a hash, set, sorted set, list or stream.

import { get, query } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { inline } from "../ui/record.js";
import { Table } from "../ui/table.js";
import { button, loaded } from "../ui/widgets.js";
import { cachePath } from "./caches.js";

/** @import { Scope } from "../lib/scope.js" */
/** @import { Column } from "../ui/table.js" */
/** @typedef {Api.CacheElement & { at: number }} Row */
/** @typedef {{ rows: Row[], elements: number, next: string | null, groups: Api.CacheStreamGroup[] }} Listing */

const LIMIT = 100;
const MAX_KEPT = 5000;

/** @type {Record<string, string>} */
const TYPE_NAMES = { hash: "Hash", set: "Set", zset: "Sorted set", list: "List", stream: "Stream" };

/** @param {Api.CacheKey} entry */
export const typeName = ({ type }) => (type ? (TYPE_NAMES[type] ?? type) : "String");

/** @param {string} title @returns {Column<Row>} */
const elementColumn = (title) => ({
  title,
  class: "fill",
  cell: (row) => h("div.preview", inline(row.element, row.element_base64)),
});

/** @param {Api.CacheField} field @param {number} at */
const fieldText = (field, at) =>
  h("span", at > 0 && ", ", inline(field.name, field.name_base64), ": ", inline(field.value, field.value_base64));

/** @type {Column<Row>[]} */
const ENTRY_COLUMNS = [
  { title: "ID", cell: (row) => h("div.preview.key", row.element) },
  { title: "Fields", class: "fill", cell: (row) => h("div.preview", ...(row.fields ?? []).map(fieldText)) },
];

/** @type {Column<Api.CacheStreamGroup>[]} */
const GROUP_COLUMNS = [
  { title: "Group", class: "fill", cell: (group) => h("div.preview", inline(group.name, group.name_base64)) },
  { title: "Consumers", class: "num", cell: (group) => count(group.consumers) },
  { title: "Pending", class: "num", cell: (group) => count(group.pending) },
  { title: "Unread", class: "num", cell: (group) => count(group.unread) },
];

/** @param {string | undefined} type @returns {Column<Row>[]} */
function columnsOf(type) {
  /** @type {Column<Row>} */
  const rank = { title: type === "list" ? "Index" : "Rank", class: "num", cell: (row) => String(row.at) };
  if (type === "stream") return ENTRY_COLUMNS;
  if (type === "list") return [rank, elementColumn("Element")];
  if (type === "zset") return [rank, elementColumn("Member"), { title: "Score", class: "num", cell: (row) => row.score }];
  if (type !== "hash") return [elementColumn("Member")];
  return [
    { title: "Field", cell: (row) => h("div.preview.key", inline(row.element, row.element_base64)) },
    { title: "Value", class: "fill", cell: (row) => h("div.preview", inline(row.value ?? null, row.value_base64)) },
  ];
}

/** @param {Scope} scope @param {string} name @param {Api.CacheKey} entry */
export function elementBrowser(scope, name, entry) {
  const key = new URLSearchParams(entry.key_base64 ? { key_base64: entry.key_base64 } : { key: entry.key ?? "" });
  /** @type {Table<Row>} */
  const table = new Table({ noun: "elements", key: (row) => String(row.at), columns: columnsOf(entry.type) });
  const groupTable = new Table({ noun: "groups", key: (one) => `${one.name}/${one.name_base64}`, columns: GROUP_COLUMNS });

  /** @param {Listing | undefined} before @param {AbortSignal} signal @returns {Promise<Listing>} */
  const read = async (before, signal) => {
    const path = `${cachePath(name)}/elements${query({ cursor: before?.next ?? "", limit: LIMIT })}&${key}`;
    /** @type {Api.CacheElements} */
    const { items, elements, next, groups = [] } = await get(path, signal);
    const earlier = before?.rows ?? [];
    const rows = [...earlier, ...items.map((item, at) => ({ ...item, at: earlier.length + at }))];
    return { rows, elements, next, groups };
  };

  let listing = scope.poll(0, (signal) => read(undefined, signal));
  /** @param {Listing} before */
  const more = (before) => {
    listing = scope.poll(0, (signal) => read(before, signal));
    listing.data = before;
  };
  return () =>
    loaded(listing, (shown) => [
      shown.groups.length > 0 && groupTable.draw(shown.groups),
      table.draw(
        shown.rows,
        shown.next && shown.rows.length < MAX_KEPT && button("Load more elements", () => more(shown)),
        `${count(shown.rows.length)} of ${count(shown.elements)} loaded`,
      ),
    ]);
}
