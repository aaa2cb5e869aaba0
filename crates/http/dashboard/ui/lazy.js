// Pages whose modules load on demand, so that the first page does not wait for the code of the others.

import { redraw } from "../lib/dom.js";
import { loaded } from "./widgets.js";

/** @import { View } from "../lib/dom.js" */
/** @import { Resource, Scope } from "../lib/scope.js" */
/** @typedef {(scope: Scope, name: string) => View} Page */

export class LazyPage {
  /** Browsers cache a failed import, so only a reload retries it. @type {Resource<Page>} */
  #code = { refresh: async () => location.reload() };
  #isRequested = false;
  #importPage;

  /** @param {() => Promise<Page>} importPage */
  constructor(importPage) {
    this.#importPage = importPage;
  }

  load() {
    if (this.#isRequested) return;
    this.#isRequested = true;
    this.#importPage()
      .then((page) => (this.#code.data = page))
      .catch((cause) => (this.#code.error = new Error(`this page could not be loaded: ${cause.message}`)))
      .then(redraw);
  }

  /** @param {Scope} scope @param {string} name @returns {View} */
  start(scope, name) {
    /** @type {View | undefined} */
    let view;
    this.load();
    return () => loaded(this.#code, (page) => (view ??= page(scope, name))());
  }
}
