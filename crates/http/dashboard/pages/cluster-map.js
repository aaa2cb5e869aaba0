// The path of requests: from clients to public brokers, and from there to private ones.

import { h } from "../lib/dom.js";
import { atLeast, byteRate, compact, count, plural, since, sum } from "../lib/format.js";
import { badge, meter } from "../ui/widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Rates, Traffic } from "../lib/traffic.js" */

const MAX_NODES_PER_ZONE = 24;

/** @param {Api.Node} node @returns {[string, import("../ui/widgets.js").Tone]} */
export function nodeState(node) {
  if (node.state === "unknown") return ["unknown", "warn"];
  if (node.state === "dead") return ["dead", "bad"];
  if (node.state === "left") return ["shut down", "plain"];
  if (node.detour_node) return [`via node ${node.detour_node}`, "warn"];
  if (!node.is_reached) return ["unreachable", "bad"];
  if (node.intent === "remove") return ["removing", "warn"];
  return node.state === "draining" || node.intent === "drain" ? ["draining", "warn"] : ["live", "good"];
}

/** @param {Api.Node} node */
const isDown = (node) => node.state === "dead" || node.state === "left";

/** @param {Api.Node} node */
const isWell = (node) => nodeState(node)[1] === "good";

/** @param {string} label @param {Child} value */
const line = (label, value) => h("div.line", h("span.muted", label), h("span", value));

/** @param {Api.Node} node @param {Rates | undefined} rates @param {Rates | undefined} total */
function nodeCard(node, rates, total) {
  const [state, tone] = nodeState(node);
  const tags = [node.zone, node.leads_catalog ? "catalog leader" : node.is_voter && "voter"].filter(Boolean);
  return h(
    "li.node",
    { key: node.id, class: tone },
    h("div.line", h("strong", `Node ${node.id}`), badge(state, tone)),
    h("small.muted", tags.join(" · ") || node.roles.join(" · ")),
    line("Leads", `${atLeast(node.leads, node.unknown_leaders > 0)} of ${count(node.holds)}`),
    isDown(node)
      ? line("Down for", node.state_since_ms === 0 ? "unknown" : since(node.state_since_ms))
      : [
          line("Published", `${compact(rates?.published_records)}/s`),
          !node.is_private && line("Forwarded", `${compact(rates?.forwarded_requests)}/s`),
          h(
            "span",
            { title: "Share of the cluster's published records" },
            meter((rates?.published_records ?? 0) / (total?.published_records ?? 0)),
          ),
        ],
  );
}

/** @param {string} title @param {string} detail @param {boolean} isActive */
const link = (title, detail, isActive) =>
  h("div.link", { class: isActive && "active" }, h("strong", title), h("span.wire"), h("small.muted", detail));

/** @param {Api.Node[]} nodes @param {Traffic | undefined} traffic */
export function clusterMap(nodes, traffic) {
  const now = traffic?.now;
  const total = (/** @type {number | undefined} */ value, format = compact) =>
    atLeast(value, Boolean(now?.isPartial), format);
  /** @param {string} title @param {Api.Node[]} members @param {string} kind */
  const zone = (title, members, kind) => {
    const hidden = members.length - MAX_NODES_PER_ZONE;
    const shown = hidden > 0 ? members.toSorted((a, b) => Number(isWell(a)) - Number(isWell(b))) : members;
    return h(
      "section.zone",
      { class: kind, "aria-label": title, vars: { share: String(Math.min(3, members.length)) } },
      h("h3", title),
      h(
        "ul",
        shown.slice(0, MAX_NODES_PER_ZONE).map((node) => nodeCard(node, now?.nodes.get(node.id), now?.total)),
      ),
      members.length === 0 && h("p.muted", "None. Clients cannot reach the cluster."),
      hidden > 0 && h("p.muted", `and ${plural(hidden, "more node")}`),
    );
  };
  const brokers = nodes.filter((node) => node.roles.includes("broker"));
  const controllers = nodes.filter((node) => !brokers.includes(node));
  const [open, hidden] = [brokers.filter((node) => !node.is_private), brokers.filter((node) => node.is_private)];
  const direct = traffic?.counters.filter((counters) => open.some((node) => node.id === counters.node));
  const { published_records: published, forwarded_requests: forwarded, forwarded_bytes: size } = now?.total ?? {};
  return h(
    "div.map",
    h(
      "div.flow",
      h(
        "div.clients",
        h("strong", "Clients"),
        h(
          "small.muted",
          direct &&
            atLeast(
              sum(direct, (one) => one.connections),
              direct.length < open.length,
              (value) => plural(value ?? 0, "connection"),
            ),
        ),
      ),
      link("Published", `${total(published)} records/s`, Boolean(published)),
      zone("Public brokers", open, "public"),
      hidden.length > 0 && [
        link("Forwarded", `${total(forwarded)} requests/s\n${total(size, byteRate)}`, Boolean(forwarded)),
        zone("Private brokers", hidden, "private"),
      ],
    ),
    controllers.length > 0 && zone("Controllers", controllers, "private"),
  );
}
