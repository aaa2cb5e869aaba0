// One cache: its size and limits, and the key browser.

import { get, pathOf, query } from "../lib/api.js";
import { h, withValue } from "../lib/dom.js";
import { bytes, count, duration, plural, shortName } from "../lib/format.js";
import { partitionGap } from "../lib/gaps.js";
import { may } from "../lib/identity.js";
import { href } from "../lib/route.js";
import { Scope } from "../lib/scope.js";
import { HEX_BYTES, inline, valueView } from "../ui/record.js";
import { Table } from "../ui/table.js";
import { backLink, button, empty, facts, loaded, muted, pageHeader, tiles } from "../ui/widgets.js";
import { elementBrowser, typeName } from "./cache-elements.js";
import { deleteEntry, editEntry, keyLabel, putEntry, readEntry, setTtl } from "./cache-entry.js";
import { cachePath, cacheSize, describeCache, keyCount } from "./caches.js";
import { redisErrors } from "./redis-errors.js";
import { fullName } from "./topic.js";

/** @import { Resource } from "../lib/scope.js" */
/** @typedef {Api.CacheKeys} Listing The pages read so far. */

const LIMIT = 100;
/** A rare prefix gives empty pages, so one load reads several. */
const MAX_REQUESTS = 20;
/** A page that meets an unavailable partition takes seconds, so a load also ends after this time. */
const MAX_SCAN_MS = 10_000;
const MAX_KEPT = 5000;

/** @param {Api.CacheKey} entry */
const ttl = ({ ttl_ms }) => (ttl_ms === null ? muted("none") : duration(ttl_ms));

/**
 * Adds further keys to a listing. A scan can return a key twice.
 * @param {string} name @param {string} prefix @param {Listing | undefined} before @param {AbortSignal} signal
 * @returns {Promise<Listing>}
 */
async function scan(name, prefix, before, signal) {
  const found = new Map(before?.items.map((entry) => [keyLabel(entry), entry]));
  const wanted = found.size + LIMIT;
  const unavailable = new Set(before?.unavailable_partitions);
  const deadline = performance.now() + MAX_SCAN_MS;
  let next = before?.next ?? null;
  for (let requests = 0; requests < MAX_REQUESTS && found.size < wanted; requests++) {
    const parameters = query({ prefix, cursor: next ?? "", limit: LIMIT, partial: "true" });
    /** @type {Api.CacheKeys} */
    const page = await get(`${cachePath(name)}/keys${parameters}`, signal);
    page.unavailable_partitions.forEach((partition) => unavailable.add(partition));
    page.items.forEach((entry) => found.set(keyLabel(entry), entry));
    next = page.next;
    if (!next || performance.now() > deadline) break;
  }
  return {
    items: [...found].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, entry]) => entry),
    next,
    unavailable_partitions: [...unavailable].sort((a, b) => a - b),
  };
}

/**
 * @param {string} name @param {Api.CacheEntry} entry @param {import("../lib/dom.js").Child} content
 * @param {(changed: Api.CacheKeyName) => Promise<void>} onChange
 */
function entryView(name, entry, content, onChange) {
  /** @type {(label: string, open: typeof editEntry, kind?: string) => import("../lib/dom.js").Child} */
  const action = (label, open, kind = "small") => button(label, () => open(name, entry, onChange), { class: kind });
  return h(
    "div.record",
    content,
    h(
      "div",
      h("h3", "Entry"),
      facts([
        ["Key", h("span.mono", inline(entry.key, entry.key_base64, HEX_BYTES))],
        ["Type", typeName(entry)],
        ["Version", entry.version],
        ["TTL", ttl(entry)],
        ["Size", bytes(entry.value_bytes)],
      ]),
      may.topic("publish", name) &&
        h(
          "div.actions",
          !entry.type && action("Edit", editEntry),
          action("Set TTL", setTtl),
          action("Delete", deleteEntry, "small danger"),
        ),
    ),
  );
}

/** @param {Scope} parent @param {string} name @param {() => void} refreshTotals */
function keyBrowser(parent, name, refreshTotals) {
  let prefix = "";
  /** @type {Scope} */
  let scope;
  /** @type {Resource<Listing>} */
  let listing;
  /** The expanded rows' entries. They are not polled, because a read counts as a use of the key. */
  const opened = /** @type {Map<string, Resource<Api.CacheEntry | null>>} */ (new Map());

  /** @param {{ keep?: Listing, after?: Listing }} [options] What to show meanwhile, and where to continue. */
  const load = ({ keep, after } = {}) => {
    scope?.close();
    scope = new Scope(parent);
    opened.clear();
    listing = scope.poll(0, (signal) => scan(name, prefix, after, signal));
    listing.data = keep;
  };

  /** Updates one row, because a new scan may not reach it. @param {Api.CacheKeyName} changed */
  const update = async (changed) => {
    const [label, own] = [keyLabel(changed), listing];
    const entry = scope.poll(0, async (signal) => {
      const found = await readEntry(name, changed, signal);
      if (own.data) {
        const at = own.data.items.findIndex((one) => keyLabel(one) === label);
        const row = found ? [{ ...found, value: undefined, value_base64: undefined }] : [];
        if (at >= 0) own.data.items.splice(at, 1, ...row);
        else if (changed.key?.startsWith(prefix)) own.data.items.unshift(...row);
      }
      return found;
    });
    opened.set(label, entry);
    refreshTotals();
  };

  /** @type {WeakMap<Api.CacheEntry, ReturnType<typeof elementBrowser>>} */
  const browsers = new WeakMap();
  /** @param {Api.CacheEntry} entry */
  const content = (entry) => {
    if (!entry.type) return valueView(entry);
    const browser = browsers.get(entry) ?? elementBrowser(scope, name, entry);
    browsers.set(entry, browser);
    return h("div", h("h3", "Elements"), browser());
  };

  /** @param {Api.CacheKey} row */
  const expand = (row) => {
    const entry = opened.get(keyLabel(row)) ?? scope.poll(0, (signal) => readEntry(name, row, signal));
    opened.set(keyLabel(row), entry);
    return loaded(entry, (found) =>
      found ? entryView(name, found, content(found), update) : muted("This key no longer exists."),
    );
  };

  /** @type {Table<Api.CacheKey>} */
  const table = new Table({
    noun: "keys",
    key: keyLabel,
    expand,
    columns: [
      { title: "Key", class: "fill", cell: (one) => h("div.preview", inline(one.key, one.key_base64)) },
      { title: "TTL", class: "num nowrap", cell: ttl, sort: (one) => one.ttl_ms ?? Infinity },
      { title: "Version", class: "num wide", cell: (one) => one.version },
      { title: "Size", class: "num wide", cell: (one) => bytes(one.value_bytes), sort: (one) => one.value_bytes },
      {
        title: "Type",
        class: "nowrap wide",
        cell: (one) => [typeName(one), one.type && muted(` (${count(one.elements)})`)],
        sort: typeName,
      },
    ],
  });

  const onchange = withValue((text) => {
    [prefix, table.page] = [text, 0];
    table.expanded.clear();
    load();
  });

  /** @param {Listing} shown */
  const results = ({ items, next, unavailable_partitions: unavailable }) => {
    const rest = items.length < MAX_KEPT ? "; the scan is incomplete" : "; use a longer prefix to see others";
    const note = `${plural(items.length, "key")} loaded${next ? rest : ""}`;
    return table.drawPartial(partitionGap(unavailable), items, undefined, (items.length > 0 || next) && note);
  };

  load();
  const view = () => {
    const { data } = listing;
    opened.forEach((_, label) => table.expanded.has(label) || opened.delete(label));
    return h(
      "div.card",
      h(
        "div.toolbar",
        h("input", { type: "search", placeholder: "Key prefix", "aria-label": "Key prefix", onchange }),
        h(
          "div.actions",
          data?.next && data.items.length < MAX_KEPT && button("Load more", () => load({ keep: data, after: data })),
          button("Refresh", () => (load({ keep: data }), refreshTotals())),
        ),
      ),
      loaded(listing, results),
    );
  };
  return { view, update };
}

/** @param {Scope} scope @param {string} given */
export function cachePage(scope, given) {
  const name = fullName(given);
  /** @type {Resource<Api.Topic>} */
  const topic = scope.poll(15_000, (signal) => get(pathOf("topics", name), signal));
  const totals = scope.poll(5000, (signal) => describeCache(name, signal));
  const errors = redisErrors(scope, name);
  /** @type {ReturnType<typeof keyBrowser> | undefined} */
  let browser;
  /** @param {string} wanted */
  const setting = (wanted) => topic.data?.settings.find((one) => one.name === wanted)?.value;
  /** @param {Api.CacheKeyName} changed */
  const onPut = (changed) => (browser ? browser.update(changed) : totals.refresh());

  /** @param {Api.Cache} cache */
  const summary = (cache) => {
    const partitions = cache.partitions.length + (cache.unavailable_partitions?.length ?? 0);
    const policy = setting("eviction") === "evict_lru" ? "then evicts keys" : "then rejects writes";
    const limit = setting("max_bytes");
    return tiles(
      ["Keys", keyCount(cache)],
      ["Size", cacheSize(cache), `in ${plural(partitions, "partition")}`],
      ["Limit per partition", limit === "none" ? "4GiB" : limit, limit && `${policy}; sooner if memory is low`],
      ["Default TTL", setting("ttl_ms")],
    );
  };

  const keys = () =>
    may.topic("subscribe", name)
      ? (browser ??= keyBrowser(scope, name, totals.refresh)).view()
      : h("div.card", empty("Keys are hidden", "Reading them needs a subscribe grant on this cache."));

  return () => [
    backLink("caches", "Caches"),
    pageHeader(
      shortName(name),
      "Open a key to see its value.",
      topic.data && h("a.button", { href: href("topics", name) }, "Topic"),
      totals.data && may.topic("publish", name) && button("Put key", () => putEntry(name, onPut), { class: "primary" }),
    ),
    loaded(totals, summary),
    // The totals wait for unavailable partitions, and must not hold up the keys.
    (totals.data || topic.data?.kind === "cache") && keys(),
    errors(),
  ];
}
