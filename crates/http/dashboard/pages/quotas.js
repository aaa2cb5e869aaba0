// A tenant's quotas and their usage, and the limits of a user or an API key.

import { get, segment } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { byteRate, bytes, count } from "../lib/format.js";
import { Table } from "../ui/table.js";
import { badge, card, empty, loaded, meter, muted } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

const NEARLY_FULL = 0.9;

/** A rate only slows clients; the other quotas reject requests.
 * @type {Record<string, { label: string, format: typeof count, isRate?: boolean }>} */
const KINDS = {
  publish_rate: { label: "Publish rate", format: byteRate, isRate: true },
  read_rate: { label: "Read rate", format: byteRate, isRate: true },
  stored_bytes: { label: "Stored bytes", format: bytes },
  partitions: { label: "Partitions", format: count },
  connections: { label: "Connections", format: count },
};

/** @param {{ name: string }} quota */
const kindOf = ({ name }) => KINDS[name] ?? { label: name, format: count };

/** @param {Api.Principal} principal */
export const quotaLabels = ({ quotas }) =>
  Object.entries(quotas).map(([name, limit]) => `${kindOf({ name }).label} ${kindOf({ name }).format(limit)}`);

/** @param {Api.Quota} quota */
function usage(quota) {
  const [{ used, limit }, { format, isRate }] = [quota, kindOf(quota)];
  if (used === null) return muted("unknown");
  if (limit === null) return format(used);
  const fraction = limit ? used / limit : 1;
  const isReached = fraction >= 1 && !isRate;
  const tone = fraction >= NEARLY_FULL ? "warn" : "info";
  return h(
    "div.usage",
    h("span", `${format(used)} `, isReached && badge("limit reached", "bad")),
    meter(fraction, isReached ? "bad" : tone),
  );
}

/** @param {Scope} scope @param {string} tenant */
export function quotaCard(scope, tenant) {
  /** @type {Resource<Api.List<Api.Quota>>} */
  const quotas = scope.poll(2000, (signal) => get(`tenants/${segment(tenant)}/quotas`, signal));
  /** @type {Table<Api.Quota>} */
  const table = new Table({
    noun: "quotas",
    key: (one) => one.name,
    columns: [
      { title: "Quota", cell: (one) => h("strong", kindOf(one).label) },
      { title: "Used", cell: usage },
      {
        title: "Limit",
        class: "num",
        cell: (one) => (one.limit === null ? muted("unlimited") : kindOf(one).format(one.limit)),
      },
    ],
  });
  return () =>
    card(
      "Quotas",
      loaded(quotas, ({ items }) =>
        items.some(({ limit }) => limit !== null)
          ? table.draw(items)
          : empty("No quotas", ["An operator sets them with ", h("code", `lockgate tenant quota ${tenant}`), "."]),
      ),
    );
}
