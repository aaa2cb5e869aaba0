// Modal forms, confirmations and short notifications.

import { h, mount, redraw, unmount } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { asError } from "../lib/scope.js";
import { button, notice, options } from "./widgets.js";

/** @import { Child, Props } from "../lib/dom.js" */
/** @typedef {Record<string, string>} Values A form's values by name. A cleared checkbox is absent. */

const TOAST_MS = 5000;
const MAX_TOASTS = 3;
let lastId = 0;

/** @param {string} text @param {"good" | "bad"} [tone] */
export function toast(text, tone = "good") {
  const element = Object.assign(document.createElement("div"), { className: `toast ${tone}`, textContent: text });
  const all = /** @type {HTMLElement} */ (document.getElementById("toasts"));
  if (all.childElementCount === MAX_TOASTS) all.firstElementChild?.remove();
  all.append(element);
  setTimeout(() => element.remove(), tone === "bad" ? 2 * TOAST_MS : TOAST_MS);
}

/** Runs an action that needs no confirmation, and reports its outcome. @param {() => Promise<string>} action */
export const perform = (action) => action().then(toast, (thrown) => toast(sentence(asError(thrown).message), "bad"));

/**
 * A labelled control: a select if it has `choices`, a text area if it has `rows`, and otherwise an input.
 * @param {string} name
 * @param {string} label
 * @param {Props & { hint?: string, value?: string | number, choices?: [string, string][] }} [props]
 */
export function field(name, label, { hint, choices, value, ...rest } = {}) {
  const id = `field-${name}`;
  const props = {
    id,
    name,
    autocomplete: "off",
    spellcheck: "false",
    "aria-describedby": hint && `${id}-hint`,
    ...rest,
  };
  let control = h("input", { ...props, value });
  if (choices) control = h("select", props, options(choices, String(value)));
  else if (rest.rows) control = h("textarea", props, value);
  return h(
    "div.field",
    { key: name, class: rest.type === "checkbox" && "check" },
    h("label", { for: id }, label),
    control,
    hint && h("small.muted", { id: `${id}-hint` }, hint),
  );
}

/** @param {Child[]} fields */
export const fieldRow = (...fields) => h("div.field-row", fields);

/** @param {Event} event An event of a form. */
export const valuesOf = (event) =>
  /** @type {Values} */ (Object.fromEntries(new FormData(/** @type {HTMLFormElement} */ (event.currentTarget))));

/**
 * @typedef {object} Form
 * @property {string} title
 * @property {(values: Values) => Child} content Gets the values entered so far.
 * @property {string} submit The label of the main button.
 * @property {(values: Values) => Promise<string | void>} [action] Returns a notification. An error keeps the form open.
 *   Without an action, the dialog only shows something, and outlasts navigation.
 * @property {boolean} [isDestructive]
 */

/** @param {Form} form */
export function openDialog({ title, content, submit, action, isDestructive }) {
  const dialog = document.body.appendChild(document.createElement("dialog"));
  const titleId = `dialog-${++lastId}`;
  let [values, error, isBusy] = [/** @type {Values} */ ({}), "", false];

  /** @param {Event} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    if (isBusy) return;
    [error, isBusy] = ["", true];
    try {
      const outcome = await action?.(valuesOf(event));
      dialog.close();
      if (outcome) toast(outcome);
    } catch (thrown) {
      error = sentence(asError(thrown).message);
      if (!dialog.open) toast(error, "bad");
    }
    isBusy = false;
    redraw();
  };

  dialog.setAttribute("aria-labelledby", titleId);
  dialog.classList.toggle("transient", Boolean(action));
  dialog.addEventListener("close", () => unmount(dialog));
  mount(dialog, () =>
    h(
      "form",
      { onsubmit, oninput: (/** @type {Event} */ event) => (values = valuesOf(event)) },
      h("h2", { id: titleId }, title),
      h("div.fields", content(values)),
      error && notice("bad", error),
      h(
        "div.actions",
        action && button("Cancel", () => dialog.close()),
        h("button.primary", { class: isDestructive && "danger", "aria-busy": String(isBusy) }, submit),
      ),
    ),
  );
  dialog.showModal();
}

/**
 * Asks before a destructive action.
 * @param {{ title: string, text: string, submit: string, name?: string, action: () => Promise<string> }} request
 *   With `name`, the user has to type it.
 */
export function confirm({ title, text, submit, name, action }) {
  openDialog({
    title,
    submit,
    isDestructive: true,
    content: () => [h("p", text), name && field("name", `Type ${name} to confirm`, { required: true })],
    action: async (values) => {
      if (name && values.name.trim() !== name) throw new Error(`the name does not match ${name}`);
      return action();
    },
  });
}

/**
 * Loads the current figures for a dialog, and opens it unless the user has moved on.
 * @template T @param {() => Promise<T>} load @param {(data: T) => void} open
 */
export async function loadThenOpen(load, open) {
  const [route, dialog] = [location.hash, lastId];
  try {
    const data = await load();
    if (location.hash === route && lastId === dialog) open(data);
  } catch (thrown) {
    toast(sentence(asError(thrown).message), "bad");
  }
}

/** Closes the forms of a page that is being left. */
export function closeDialogs() {
  document.querySelectorAll("dialog").forEach((dialog) => dialog.matches(".transient") && dialog.close());
}

/** Browsers offer the clipboard only on HTTPS and localhost. @param {string} label @param {string} text */
export const copyButton = (label, text) =>
  isSecureContext &&
  button(label, () => perform(() => navigator.clipboard.writeText(text).then(() => "Copied")), { class: "small" });
