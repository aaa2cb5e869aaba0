// The backup points in the cluster's object store, and creating one.

import { get, send } from "../lib/api.js";
import { h, redraw } from "../lib/dom.js";
import { time } from "../lib/format.js";
import { perform } from "../ui/dialog.js";
import { Table } from "../ui/table.js";
import { badge, button, card, loaded } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

const MAX_WAIT_MS = 3_600_000;
/** It outlasts the page, as the wait does. */
let isCreating = false;

async function createPoint() {
  /** @type {Partial<Api.BackupJob>} */
  let state = {};
  for (const deadline = Date.now() + MAX_WAIT_MS; Date.now() < deadline;) {
    state = await send("POST", "backups", { job: state.job });
    if (state.point) return `Created the point ${state.point.id}`;
  }
  throw new Error("the point was not complete within an hour; see the backup status");
}

/** A listing costs requests to the store, so it is not polled. @param {Scope} scope @param {() => void} onCreated */
export function backupPoints(scope, onCreated) {
  /** @type {Resource<Api.List<Api.BackupPoint>>} */
  const points = scope.poll(0, (signal) => get("backups", signal));
  const create = async () => {
    isCreating = true;
    await perform(createPoint);
    isCreating = false;
    redraw();
    onCreated();
    await points.refresh();
  };
  /** @type {Table<Api.BackupPoint>} */
  const table = new Table({
    noun: "backup points",
    pageSize: 10,
    key: (one) => one.id,
    columns: [
      { title: "Point", cell: (one) => h("span.mono", one.id) },
      { title: "Time", cell: (one) => time(one.time_ms), sort: (one) => one.time_ms },
      {
        title: "Kind",
        cell: (one) =>
          h(
            "span.chips",
            one.manual ? badge("manual", "info") : badge("automatic"),
            !one.own && badge("other archive"),
            one.damaged && badge("damaged", "bad"),
          ),
      },
    ],
  });
  return () =>
    card(
      "Backup points",
      loaded(points, ({ items }) => table.draw(items)),
      [
        button("Refresh", points.refresh, { class: "small" }),
        button(isCreating ? "Creating…" : "Create point", create, { class: "small primary", disabled: isCreating }),
      ],
    );
}
