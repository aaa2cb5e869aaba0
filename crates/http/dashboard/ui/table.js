// Tables with search, sorting, pages and expandable rows. Only one page is ever in the document.

import { h, withValue } from "../lib/dom.js";
import { count, sentence } from "../lib/format.js";
import { relabel } from "../lib/names.js";
import { button, empty, notice } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */

/**
 * @template T
 * @typedef {object} Column
 * @property {string} title Empty for a column of buttons.
 * @property {(row: T) => Child} cell
 * @property {string} [class] `num` aligns right, `wide` is hidden on narrow screens, `fill` takes the spare width.
 * @property {(row: T) => string | number} [sort]
 */

/**
 * @template T
 * @typedef {object} Options
 * @property {string} noun What the rows are, in the plural.
 * @property {Column<T>[]} columns
 * @property {(row: T) => string} key
 * @property {(row: T) => string} [label] Names a row for screen readers. Default: its key.
 * @property {(row: T) => string} [search] The text that the search box matches.
 * @property {string} [searchLabel]
 * @property {Child} [searchHint] Shown if no row matches.
 * @property {Child} [hint] Shown if there are no rows.
 * @property {(row: T) => Child} [expand]
 * @property {(rows: T[]) => void} [onShow] Gets the rows of the page at each draw.
 * @property {number} [pageSize]
 */

/** @template T */
export class Table {
  /** The keys of the expanded rows. @type {Set<string>} */
  expanded = new Set();
  page = 0;
  #search = "";
  /** @type {Column<T> | undefined} */
  #sorted;
  #direction = 1;
  #options;

  /** @param {Options<T>} options */
  constructor(options) {
    this.#options = options;
  }

  /** @param {T[]} all @param {Child} [tools] Controls beside the search box. @param {Child} [note] For the footer. */
  draw(all, tools, note) {
    return this.#table(all, empty(`No ${this.#options.noun}`, this.#options.hint), tools, note);
  }

  /**
   * Draws a listing that may be incomplete. With a gap, it says what is missing, and never that there are no rows.
   * @param {import("../lib/gaps.js").Gap} gap @param {T[]} all @param {Child} [tools] @param {Child} [note]
   */
  drawPartial(gap, all, tools, note) {
    const { noun } = this.#options;
    return [
      gap && notice("warn", `${sentence(noun)} may be missing: ${gap}.`),
      gap ? this.#table(all, empty(`The ${noun} are unknown`), tools, note) : this.draw(all, tools, note),
    ];
  }

  /** @param {T[]} all @param {Child} placeholder Shown without rows. @param {Child} tools @param {Child} note */
  #table(all, placeholder, tools, note) {
    const { noun, search, searchHint, onShow, pageSize = 25 } = this.#options;
    const rows = this.matching(all);
    this.page = Math.max(0, Math.min(this.page, Math.ceil(rows.length / pageSize) - 1));
    const start = this.page * pageSize;
    const shown = rows.slice(start, start + pageSize);
    onShow?.(shown);
    const oninput = withValue((text) => ([this.#search, this.page] = [text, 0]));
    const label = this.#options.searchLabel ?? `Search ${noun}`;
    // The rows may be only a part of what the server has.
    const noMatch = `No match in the ${noun} loaded (${count(all.length)})`;
    return h(
      "div.table",
      (search || tools) &&
        h(
          "div.toolbar",
          search && h("input", { type: "search", placeholder: label, "aria-label": label, value: this.#search, oninput }),
          h("div.actions", tools),
        ),
      shown.length > 0 && this.#grid(shown),
      shown.length === 0 && (all.length ? empty(noMatch, searchHint) : placeholder),
      (rows.length > pageSize || note) &&
        h(
          "footer",
          h("span.muted", note),
          rows.length > pageSize &&
            h(
              "div.actions",
              h("span.muted", `${count(start + 1)}–${count(start + shown.length)} of ${count(rows.length)}`),
              button("Previous", () => this.page--, { class: "small", disabled: start === 0 }),
              button("Next", () => this.page++, { class: "small", disabled: start + pageSize >= rows.length }),
            ),
        ),
    );
  }

  get isFiltered() {
    return this.#search.trim() !== "";
  }

  /** The rows of all pages. @param {T[]} all */
  matching(all) {
    const [{ search }, by, text] = [this.#options, this.#sorted?.sort, this.#search.trim().toLowerCase()];
    const rows = search && text ? all.filter((row) => search(row).toLowerCase().includes(text)) : all;
    return by ? rows.toSorted((a, b) => this.#direction * (Number(by(a) > by(b)) - Number(by(a) < by(b)))) : rows;
  }

  /** @param {T[]} rows */
  #grid(rows) {
    const { noun, columns, expand } = this.#options;
    return h(
      "div.scroll",
      h(
        "table",
        { "aria-label": noun },
        h(
          "thead",
          h(
            "tr",
            expand && h("th.toggle", h("span.unseen", "Details")),
            columns.map((column) => this.#heading(column)),
          ),
        ),
        h(
          "tbody",
          rows.map((row) => this.#row(row)),
        ),
      ),
    );
  }

  /** @param {Column<T>} column */
  #heading(column) {
    const isSorted = column === this.#sorted;
    const order = isSorted && (this.#direction > 0 ? "ascending" : "descending");
    const sort = () => ([this.#sorted, this.#direction] = [column, isSorted ? -this.#direction : 1]);
    return h(
      "th",
      { class: column.class, scope: "col", "aria-sort": order },
      column.sort ? button(column.title, sort, { class: "sort" }) : column.title || h("span.unseen", "Actions"),
    );
  }

  /** @param {T} row */
  #row(row) {
    const { columns, expand } = this.#options;
    const key = this.#options.key(row);
    const isOpen = this.expanded.has(key);
    /** @param {Event} event */
    const onclick = ({ target }) => {
      const control = /** @type {Element} */ (target).closest("a, button");
      const toggles = control ? control.matches(".chevron") : getSelection()?.isCollapsed;
      if (toggles && !this.expanded.delete(key)) this.expanded.add(key);
    };
    const label = `Details of ${this.#options.label?.(row) ?? relabel(String(key))}`;
    const toggle = { type: "button", "aria-expanded": String(isOpen), "aria-label": label };
    return [
      h(
        "tr",
        { key: `row ${key}`, class: expand && "expandable", ...(expand && { onclick }) },
        expand && h("td.toggle", h("button.chevron", toggle)),
        columns.map(({ title, cell, class: kind }) =>
          title ? h("td", { class: kind }, cell(row)) : h("td.buttons", h("div.actions", cell(row))),
        ),
      ),
      isOpen
        ? h("tr.expansion", { key: `details ${key}` }, h("td", { colspan: columns.length + 1 }, expand?.(row)))
        : [],
    ];
  }
}
