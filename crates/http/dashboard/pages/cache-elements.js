// Shows the entries of a hash, set, sorted set or list.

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
/** @typedef {{ rows: Row[], elements: number, next: string | null }} Listing */

const LIMIT = 100;
const MAX_KEPT = 5000;

/** @type {Record<string, string>} */
const TYPE_NAMES = { hash: "Hash", set: "Set", zset: "Sorted set", list: "List" };

/** @param {Api.CacheKey} entry */
export const typeName = ({ type }) => (type ? (TYPE_NAMES[type] ?? type) : "String");

/** @param {string} title @returns {Column<Row>} */
const elementColumn = (title) => ({
  title,
  class: "fill",
  cell: (row) => h("div.preview", inline(row.element, row.element_base64)),
});

/** @param {string | undefined} type @returns {Column<Row>[]} */
function columnsOf(type) {
  /** @type {Column<Row>} */
  const rank = { title: type === "list" ? "Index" : "Rank", class: "num", cell: (row) => String(row.at) };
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

  /** @param {Listing | undefined} before @param {AbortSignal} signal @returns {Promise<Listing>} */
  const read = async (before, signal) => {
    const path = `${cachePath(name)}/elements${query({ cursor: before?.next ?? "", limit: LIMIT })}&${key}`;
    /** @type {Api.CacheElements} */
    const { items, elements, next } = await get(path, signal);
    const earlier = before?.rows ?? [];
    return { rows: [...earlier, ...items.map((item, at) => ({ ...item, at: earlier.length + at }))], elements, next };
  };

  let listing = scope.poll(0, (signal) => read(undefined, signal));
  /** @param {Listing} before */
  const more = (before) => {
    listing = scope.poll(0, (signal) => read(before, signal));
    listing.data = before;
  };
  return () =>
    loaded(listing, (shown) =>
      table.draw(
        shown.rows,
        shown.next && shown.rows.length < MAX_KEPT && button("Load more elements", () => more(shown)),
        `${count(shown.rows.length)} of ${count(shown.elements)} loaded`,
      ),
    );
}
