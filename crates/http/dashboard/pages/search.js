// Searches all retained records of a topic, on the brokers.

import { get, pathOf, query } from "../lib/api.js";
import { h, redraw } from "../lib/dom.js";
import { bytes, count, plural, sentence } from "../lib/format.js";
import { partitionGap } from "../lib/gaps.js";
import { Scope, asError } from "../lib/scope.js";
import { field, valuesOf } from "../ui/dialog.js";
import { PRESENTATION, recordTable } from "../ui/record.js";
import { button, empty, meter, notice } from "../ui/widgets.js";

/** A search pauses after this many further matches or bytes, so that a forgotten tab costs little. */
const STEP_MATCHES = 100;
const STEP_BYTES = 10 * 2 ** 30;
const MAX_MATCHES = 1000;

class Search {
  /** @type {Api.Message[]} */
  items = [];
  /** Null at the end. @type {string | null} */
  next = "";
  totals = { searched: 0, remaining: 0, scannedBytes: 0, unreadable: 0 };
  /** The partitions that the search has left out. @type {number[]} */
  unavailable = [];
  error = "";
  /** Set while it runs. @type {Scope | undefined} */
  scope;

  /** @param {string} topic @param {import("../ui/dialog.js").Values} values */
  constructor(topic, { since, until, ...terms }) {
    const [since_ms, until_ms] = [since, until].map((time) => (time ? new Date(time).getTime() : undefined));
    this.path = `${pathOf("topics", topic)}/records/search`;
    this.conditions = { ...terms, since_ms, until_ms, ...PRESENTATION };
  }

  /** @param {Scope} parent */
  async resume(parent) {
    this.stop();
    const { signal } = (this.scope = new Scope(parent));
    const wanted = Math.min(this.items.length + STEP_MATCHES, MAX_MATCHES);
    const maxBytes = this.totals.scannedBytes + STEP_BYTES;
    this.error = "";
    try {
      while (this.next !== null && this.items.length < wanted && this.totals.scannedBytes < maxBytes) {
        const parameters = { ...this.conditions, after: this.next, limit: wanted - this.items.length };
        this.#add(await get(this.path + query(parameters), signal));
      }
    } catch (thrown) {
      if (signal.aborted) return;
      this.error = `${sentence(asError(thrown).message)}.`;
    }
    this.stop();
  }

  stop() {
    this.scope?.close();
    this.scope = undefined;
    redraw();
  }

  /** @param {Api.SearchResults} page */
  #add(page) {
    const { totals } = this;
    this.items = [...this.items, ...page.items].sort((a, b) => a.timestamp_ms - b.timestamp_ms);
    [this.next, totals.remaining] = [page.next, page.remaining_records];
    totals.searched += page.searched_records;
    totals.scannedBytes += page.scanned_bytes;
    totals.unreadable += page.unreadable_records;
    this.unavailable = [...this.unavailable, ...page.unavailable_partitions].sort((a, b) => a - b);
    redraw();
  }
}

/** @param {Search} search @param {Scope} scope */
function progress(search, scope) {
  const { searched, remaining, scannedBytes } = search.totals;
  const [found, isDone] = [search.items.length, search.next === null];
  const state = search.scope ? "Searching" : isDone ? "Finished" : "Stopped";
  const records = plural(searched + remaining, search.unavailable.length ? "available record" : "record");
  const extent = `${count(searched)} of ${records} (${bytes(scannedBytes)} read)`;
  const resume = () => search.resume(scope);
  return h(
    "div.toolbar.progress",
    h("span", { role: "status" }, h("strong", `${state}: ${count(found)} found`), ` in ${extent}`),
    meter(isDone ? 1 : searched / (searched + remaining)),
    search.scope
      ? button("Stop", () => search.stop())
      : !isDone && (found < MAX_MATCHES ? button("Continue", resume) : "Narrow the search to see others."),
  );
}

/** @param {Scope} scope @param {string} topic */
export function searchTab(scope, topic) {
  const table = recordTable("matches", "Keys, text and headers are case-sensitive.");
  /** @type {Search | undefined} */
  let search;
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    search?.stop();
    search = new Search(topic, valuesOf(event));
    search.resume(scope);
    table.page = 0;
  };
  /** @param {Search} own */
  const results = (own) => {
    const { unreadable } = own.totals;
    const gap = partitionGap(own.unavailable);
    return [
      progress(own, scope),
      own.error && notice("bad", own.error),
      unreadable > 0 && notice("warn", `${plural(unreadable, "record")} could not be decoded.`),
      (own.items.length > 0 || own.next === null || gap) && table.drawPartial(gap, own.items),
    ];
  };
  return () =>
    h(
      "div.card",
      h(
        "form.search",
        { onsubmit },
        field("key", "Key", { placeholder: "the whole key" }),
        field("contains", "Text", { placeholder: "in the key, value or a header" }),
        field("header", "Header", { placeholder: "NAME=PATTERN" }),
        field("since", "Since", { type: "datetime-local", step: 1 }),
        field("until", "Before", { type: "datetime-local", step: 1 }),
        h("button.primary", "Search"),
      ),
      search ? results(search) : empty("Search all retained records", "A record has to meet every condition."),
    );
}
