// The sign-in form.

import { h, redraw } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { asError } from "../lib/scope.js";
import { field, valuesOf } from "../ui/dialog.js";
import { button, notice } from "../ui/widgets.js";

/** @param {import("../ui/dialog.js").Values} values */
function header({ key, user, password }) {
  if (key === undefined)
    return `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)))}`;
  if (!/^[!-~]+$/.test(key.trim())) throw new Error("this is not an API key or a token");
  return `Bearer ${key.trim()}`;
}

/**
 * @param {string | undefined} reason Why the previous session ended.
 * @param {(authorization: string) => Promise<void>} signIn
 */
export function loginPage(reason, signIn) {
  let [usesKey, error, isBusy] = [true, "", false];
  document.title = "Sign in · Lockgate";

  /** @param {Event} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    if (isBusy) return;
    [error, isBusy] = ["", true];
    try {
      await signIn(header(valuesOf(event)));
    } catch (thrown) {
      error = `${sentence(asError(thrown).message)}.`;
    }
    isBusy = false;
    redraw();
  };
  /** @param {string} label @param {boolean} isKey */
  const method = (label, isKey) =>
    button(label, () => ([usesKey, error] = [isKey, ""]), { "aria-pressed": String(usesKey === isKey) });
  const secret = { type: "password", required: true, maxlength: 16384 };
  const hint = "The initial key is in the file admin-key in the server's data directory.";

  return () =>
    h(
      "main.centered",
      h(
        "form.card.login",
        { onsubmit },
        h("img", { src: "dashboard/logo.svg", alt: "" }),
        h("h1", "Sign in to Lockgate"),
        reason && notice("warn", reason),
        h("div.segmented", method("API key", true), method("Password", false)),
        usesKey
          ? field("key", "API key or token", { ...secret, hint, autofocus: true })
          : [
              field("user", "User", {
                required: true,
                maxlength: 512,
                autocomplete: "username",
                autocapitalize: "none",
              }),
              field("password", "Password", { ...secret, autocomplete: "current-password" }),
            ],
        error && notice("bad", error),
        h("button.primary", { "aria-busy": String(isBusy) }, "Sign in"),
        h("small.muted", "Credentials are kept only in this browser tab."),
      ),
    );
}
