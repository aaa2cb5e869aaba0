// The Redis commands that brokers answered with an error.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, shortName, since } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { Table } from "../ui/table.js";
import { card, loaded, muted } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

/**
 * A card that appears once there are errors.
 * @param {Scope} scope @param {string} [cache] Only those of this cache.
 */
export function redisErrors(scope, cache) {
  if (!may.viewCluster()) return () => undefined;
  /** @type {Resource<{ items: Api.RedisError[], unavailable_nodes: number[] }>} */
  const errors = scope.poll(5000, (signal) => get("redis/errors", signal));
  /** @param {Api.RedisError} error */
  const place = (error) => (error.cache === null ? muted("not logged in") : shortName(error.cache));
  /** @type {Table<Api.RedisError>} */
  const table = new Table({
    noun: "errors",
    key: (error) => [error.node, error.cache, error.command, error.code].join(" "),
    expand: (error) => [h("pre", error.last_message), muted(`The last one went to ${error.last_client}.`)],
    columns: [
      { title: "Command", cell: (error) => h("div.preview.key", error.command), sort: (error) => error.command },
      ...(cache ? [] : [{ title: "Cache", class: "wide nowrap", cell: place }]),
      { title: "Last error", class: "fill", cell: (error) => h("div.preview", error.last_message) },
      { title: "Node", class: "num wide", cell: (error) => error.node },
      { title: "Count", class: "num", cell: (error) => count(error.count), sort: (error) => error.count },
      { title: "Last seen", class: "num nowrap wide", cell: (error) => `${since(error.last_time_ms)} ago` },
    ],
  });
  return () => {
    const rows = errors.data?.items.filter((error) => !cache || error.cache === cache) ?? [];
    if (rows.length === 0) return undefined;
    return card(
      "Redis errors",
      loaded(errors, ({ unavailable_nodes: silent }) => {
        const missing = silent.length > 0 ? `; no report from node ${silent.join(", ")}` : "";
        return table.draw(rows, undefined, `Counted since each node started${missing}`);
      }),
    );
  };
}
