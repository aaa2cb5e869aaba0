// The cluster's runtime settings.

import { get, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { may } from "../lib/identity.js";
import { settingsTable } from "../ui/settings.js";
import { loaded, pageHeader } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

/** @param {string} from */
const source = (from) => (from === "default" ? undefined : from === "catalog" ? "set" : "node config");

/** @param {Scope} scope */
export function settingsPage(scope) {
  /** @type {Resource<Api.Settings>} */
  const settings = scope.poll(10_000, (signal) => get("settings", signal));
  const table = settingsTable({
    mayEdit: may.manageCluster(),
    version: () => settings.data?.version,
    save: (set, version) => send("PATCH", "settings", { set, if_version: version }),
    refresh: settings.refresh,
  });
  return () => [
    pageHeader(
      "Settings",
      "Changes apply to every node at once. Settings that need a restart are in each node's configuration.",
    ),
    h(
      "div.card",
      loaded(settings, ({ items }) => table.draw(items.map((one) => ({ ...one, source: source(one.from) })))),
    ),
  ];
}
