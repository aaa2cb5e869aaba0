// Small building blocks of pages.

import { h, withValue } from "../lib/dom.js";
import { NONE, sentence, shortName } from "../lib/format.js";
import { currentRoute, href, hrefWith } from "../lib/route.js";
import { Scope } from "../lib/scope.js";

/** @import { Child, Props, View } from "../lib/dom.js" */
/** @import { Loaded, Resource } from "../lib/scope.js" */
/** @typedef {"good" | "warn" | "bad" | "info" | "plain"} Tone */

/** @param {Child} label @param {() => unknown} onclick @param {Props} [props] */
export const button = (label, onclick, props) => h("button", { type: "button", onclick, ...props }, label);

/** A button in a table row. @param {string} label @param {string} subject @param {() => unknown} onclick */
export const rowButton = (label, subject, onclick) =>
  button(label, onclick, { class: label === "Delete" ? "small danger" : "small", "aria-label": `${label} ${subject}` });

/** @param {Child} text @param {Tone} [tone] */
export const badge = (text, tone = "plain") => h("span.badge", { class: tone }, text);

/** @param {Child} text */
export const muted = (text) => h("span.muted", text);

/** @param {string[]} texts */
export const chips = (texts) =>
  texts.length
    ? h(
        "span.chips",
        texts.map((text) => h("code", text)),
      )
    : muted(NONE);

/** @param {number} fraction @param {Tone} [tone] */
export const meter = (fraction, tone = "info") =>
  h("span.meter", { class: tone, vars: { fill: `${Math.min(100, (fraction || 0) * 100)}%` } });

/** @param {string} section @param {string} name A full name. */
export const nameLink = (section, name) => h("a.name", { href: href(section, name) }, shortName(name));

/** @param {Tone} tone @param {Child[]} content */
export const notice = (tone, ...content) => h("div.notice", { class: tone, role: tone === "bad" && "alert" }, content);

/** @param {string} title @param {Child} [hint] */
export const empty = (title, hint) => h("div.empty", h("strong", title), hint && h("p", hint));

/** @param {Child} title @param {Child} subtitle @param {Child[]} actions */
export const pageHeader = (title, subtitle, ...actions) =>
  h("header.page-header", h("div", h("h1", title), h("p.muted", subtitle)), h("div.actions", actions));

/** @param {string} section @param {string} label */
export const backLink = (section, label) => h("a.back", { href: href(section) }, `‹ ${label}`);

/** @param {string} title @param {Child} content @param {Child} [aside] */
export const card = (title, content, aside) =>
  h("section.card", { "aria-label": title }, h("header", h("h2", title), h("div.actions", aside)), content);

/** @param {[label: string, value: Child, detail?: Child, tone?: Tone | false][]} items */
export const tiles = (...items) =>
  h(
    "dl.tiles",
    items.map(([label, value, detail, tone]) =>
      h("div.tile", { class: tone }, h("dt", label), h("dd.value", value), h("dd.muted", detail)),
    ),
  );

/** @param {[label: string, value: Child][]} items */
export const facts = (items) =>
  h(
    "dl.facts",
    items.map(([label, value]) => [h("dt", label), h("dd", value || value === 0 ? value : NONE)]),
  );

/** @param {[value: string, label: string][]} choices @param {string} [selected] */
export const options = (choices, selected) =>
  choices.map(([value, label]) => h("option", { key: value, value, selected: value === selected }, label));

/**
 * @param {string} label
 * @param {[string, string][]} choices
 * @param {string} value
 * @param {(value: string) => void} use
 */
export const select = (label, choices, value, use) =>
  h(
    "label.inline",
    h("span", label),
    h("select", { "aria-label": label, onchange: withValue(use) }, options(choices, value)),
  );

/**
 * Draws a resource's data, or that it is loading or has failed.
 * @template T @param {Resource<T>} resource @param {(data: T) => Child} draw
 */
export function loaded({ data, error, refresh }, draw) {
  const stale = data === undefined ? "" : " The data shown may be out of date.";
  return [
    error &&
      notice("bad", h("span", `${sentence(error.message)}.${stale}`), button("Retry", refresh, { class: "small" })),
    data === undefined ? !error && h("div.loading", { role: "status" }, "Loading…") : draw(data),
  ];
}

/** Draws a cell whose data loads separately. @template T @param {Loaded<T>} row @param {(data: T) => Child} draw */
export function lazyCell({ data, error }, draw) {
  if (error) return h("span.muted", { title: sentence(error.message) }, "unknown");
  return data === undefined ? h("span.skeleton", { role: "img", "aria-label": "Loading" }) : draw(data);
}

/**
 * Runs one view at a time, and starts another when the key changes.
 * @param {Scope} parent
 * @returns {(key: string, start: (scope: Scope) => View) => Child}
 */
export function switcher(parent) {
  /** @type {{ key: string, scope: Scope, view: View } | undefined} */
  let current;
  return (key, start) => {
    if (current?.key !== key) {
      current?.scope.close();
      const scope = new Scope(parent);
      current = { key, scope, view: start(scope) };
    }
    return h("div.stack", { key }, current.view());
  };
}

/** @typedef {[id: string, label: string, start: (scope: Scope) => View]} Tab */

/** Tabs that the URL selects. Only the open one loads data. @param {Scope} scope @param {(Tab | false)[]} offered */
export function tabs(scope, offered) {
  const [all, show] = [offered.filter((tab) => tab !== false), switcher(scope)];
  return () => {
    const [open, , start] = all.find(([id]) => id === currentRoute().parameters.get("tab")) ?? all[0];
    const link = (/** @type {Tab} */ [id, label]) =>
      h("a", { href: hrefWith({ tab: id }), "aria-current": id === open && "page" }, label);
    return [h("nav.tabs", { "aria-label": "Views" }, all.map(link)), show(open, start)];
  };
}
