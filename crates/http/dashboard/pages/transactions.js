// Unfinished Kafka transactions.

import { get, segment, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, duration, plural, shortName } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { confirm } from "../ui/dialog.js";
import { Table } from "../ui/table.js";
import { badge, chips, facts, loaded, pageHeader, rowButton } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

/** Each listing asks every partition. */
const POLL_MS = 15_000;
const MAX_NAMED = 12;
/** @type {Record<string, import("../ui/widgets.js").Tone>} */
const STATES = { open: "info", orphaned: "bad", unknown: "warn" };

/** @param {Api.Transaction} one */
const nameOf = (one) => shortName(`${one.namespace}/${one.id}`);

/** @param {{ topic: string, partition: number }[]} partitions */
function names(partitions) {
  const named = partitions.slice(0, MAX_NAMED).map((one) => `${shortName(one.topic)}:${one.partition}`);
  return partitions.length > MAX_NAMED ? [...named, `+${count(partitions.length - MAX_NAMED)}`] : named;
}

/** @param {Api.Transaction} one @param {() => Promise<void>} refresh */
function abort(one, refresh) {
  const [tenant, namespace] = one.namespace.split("/").map(segment);
  confirm({
    title: `Abort ${nameOf(one)}?`,
    text:
      "This discards the records and offsets of the transaction that this id has open now, and fences its producer. " +
      "It also ends the id's orphaned transactions. It cannot be undone.",
    submit: "Abort transaction",
    action: async () => {
      const path = `tenants/${tenant}/namespaces/${namespace}/transactions/abort`;
      /** @type {{ unchecked: Api.UncheckedPartition[] }} */
      const { unchecked } = await send("POST", path, { id: one.id });
      refresh();
      const rest = unchecked.length ? `; ${plural(unchecked.length, "partition")} could not be checked` : "";
      return `Ended ${nameOf(one)}${rest}`;
    },
  });
}

/** @param {Scope} scope */
export function transactionsPage(scope) {
  /** @type {Resource<Api.Transactions>} */
  const list = scope.poll(POLL_MS, (signal) => get("transactions", signal));
  /** @type {Table<Api.Transaction>} */
  const table = new Table({
    noun: "unfinished transactions",
    hint: "A transaction appears here while a Kafka producer has it open.",
    key: (one) => `${one.number} ${one.namespace}/${one.id}`,
    search: nameOf,
    expand: (one) =>
      facts([
        ["Open in", chips(names(one.partitions))],
        ["Error", one.error],
      ]),
    columns: [
      { title: "Transactional id", cell: (one) => h("span.mono", nameOf(one)), sort: nameOf },
      { title: "State", cell: (one) => badge(one.state, STATES[one.state]), sort: (one) => one.state },
      { title: "Age", class: "num", cell: (one) => duration(one.age_ms), sort: (one) => one.age_ms ?? 0 },
      { title: "Timeout", class: "num wide", cell: (one) => duration(one.timeout_ms) },
      { title: "Partitions", class: "num wide", cell: (one) => count(one.partition_count) },
      { title: "Error", class: "wide", cell: (one) => one.error },
      {
        title: "",
        cell: (one) =>
          one.state !== "committing" &&
          may.abortTransaction(one.namespace) &&
          rowButton("Abort", nameOf(one), () => abort(one, list.refresh)),
      },
    ],
  });
  return () => [
    pageHeader("Transactions", "Readers of a partition wait at its oldest open Kafka transaction."),
    loaded(list, ({ items, unchecked }) => {
      const gap = unchecked.length ? `${names(unchecked).join(", ")} could not be checked` : undefined;
      return h("div.card", table.drawPartial(gap, items));
    }),
  ];
}
