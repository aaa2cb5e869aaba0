// The list of topics, and the form that creates one.

import { pollActivity } from "../lib/activity.js";
import { MAX_PAGES, get, nameParts, pathOf, segment, send } from "../lib/api.js";
import { CLEANUPS, isCompacted } from "../lib/compaction.js";
import { h } from "../lib/dom.js";
import { NONE, atLeast, bytes, count, pairs, plural, shortName, sum } from "../lib/format.js";
import { identity, may } from "../lib/identity.js";
import { href } from "../lib/route.js";
import { gapNotice, rateColumns } from "../ui/activity.js";
import { field, fieldRow, openDialog } from "../ui/dialog.js";
import { Table } from "../ui/table.js";
import { badge, button, lazyCell, loaded, nameLink, pageHeader } from "../ui/widgets.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

/** @param {Api.Topic} topic */
export function totals(topic) {
  const { partitions } = topic;
  const available = partitions.filter((one) => !one.error);
  return {
    records: sum(available, (one) => (one.high_watermark ?? 0) - (one.earliest_offset ?? 0)),
    // Offsets that compaction has removed count as records.
    isUpperBound: isCompacted(topic),
    bytes: sum(available, (one) => one.size_bytes),
    unavailable: partitions.length - available.length,
    lagging: available.filter((one) => one.in_sync.length < one.replicas.length).length,
  };
}

/** @param {ReturnType<typeof totals>} state */
export function recordCount({ records, isUpperBound, unavailable }) {
  if (unavailable) return isUpperBound ? "unknown" : atLeast(records, true);
  return `${isUpperBound && records ? "≤ " : ""}${count(records)}`;
}

/** @param {ReturnType<typeof totals>} state */
export function healthBadge({ unavailable, lagging }) {
  if (unavailable) return badge(`${count(unavailable)} unavailable`, "bad");
  return lagging ? badge(`${count(lagging)} under-replicated`, "warn") : badge("healthy", "good");
}

/** What to say below a list of topics that is incomplete. @param {Resource<Api.TopicSummary[]>} topics */
export function listingNote({ data = [], isPartial }) {
  if (isPartial) return "Loading more…";
  return data.length >= MAX_PAGES * 1000 && `Only the first ${count(data.length)} topics are listed.`;
}

/** The section that shows a new topic, and example settings. @type {Record<string, Record<string, string>>} */
const KINDS = {
  stream: { section: "topics", settings: "retention_ms=7d" },
  queue: { section: "queues", settings: "dead_letter=failed\nmax_attempts=5" },
  cache: { section: "caches", settings: "max_bytes=256MiB\neviction=evict_lru\nttl_ms=1h" },
};
const COMPACTION_SETTINGS = "segment_ms=1h\nmin_dirty_ratio=0.5\ndelete_retention_ms=1d";

/** @param {import("../ui/dialog.js").Values} values */
const compacts = ({ kind, cleanup = "delete" }) => kind === "stream" && cleanup !== "delete";

/** @param {"stream" | "queue" | "cache"} kind The preselected kind. */
export function createTopic(kind) {
  const tenant = identity.current?.tenant;
  const noun = kind === "stream" ? "topic" : kind;
  openDialog({
    title: `Create a ${noun}`,
    submit: "Create",
    content: (values) => [
      field("name", "Name", {
        required: true,
        value: tenant ? `${tenant}/default/` : "",
        hint: "NAME in the default namespace, or TENANT/NAMESPACE/NAME.",
      }),
      fieldRow(
        field("kind", "Kind", {
          value: kind,
          choices: [
            ["stream", "Stream"],
            ["queue", "Queue"],
            ["cache", "Cache"],
          ],
        }),
        field("partitions", "Partitions", { type: "number", min: 1, max: 1024, value: 1, required: true }),
        field("replicas", "Replicas", { type: "number", min: 1, placeholder: "auto" }),
      ),
      (values.kind ?? kind) === "stream" && field("cleanup", "Cleanup", { choices: CLEANUPS }),
      field("settings", "Settings", {
        rows: 3,
        placeholder: compacts(values) ? COMPACTION_SETTINGS : KINDS[values.kind ?? kind].settings,
        hint: "Optional; one NAME=VALUE per line.",
      }),
    ],
    action: async (values) => {
      const [owner, namespace, name] = nameParts(values.name.trim());
      /** @type {{ name: string }} */
      const created = await send("POST", `tenants/${segment(owner)}/namespaces/${segment(namespace)}/topics`, {
        name,
        kind: values.kind,
        partitions: Number(values.partitions),
        replication_factor: Number(values.replicas) || undefined,
        settings: {
          ...(compacts(values) && { cleanup: values.cleanup }),
          ...Object.fromEntries(pairs(values.settings)),
        },
      });
      location.hash = href(KINDS[values.kind].section, created.name);
      return `Created ${shortName(created.name)}`;
    },
  });
}

/** @param {Scope} scope */
export function topicsPage(scope) {
  /** @type {Resource<Api.TopicSummary[]>} */
  const topics = scope.list(15_000, "topics");
  const activity = pollActivity(scope);
  const details = scope.rows(15_000, async (name, signal) => totals(await get(pathOf("topics", name), signal)));
  /** @type {Table<Api.TopicSummary>} */
  const table = new Table({
    noun: "topics",
    hint: may.topic("manage") ? "Create one to publish records." : "Your grants cover no existing topic.",
    key: (topic) => topic.name,
    search: (topic) => shortName(topic.name),
    onShow: (rows) => details.show(rows.map((topic) => topic.name)),
    columns: [
      { title: "Name", cell: (topic) => nameLink("topics", topic.name), sort: (topic) => shortName(topic.name) },
      { title: "Kind", class: "wide", cell: (topic) => badge(topic.kind), sort: (topic) => topic.kind },
      {
        title: "Partitions",
        class: "num wide",
        cell: (topic) => count(topic.partitions),
        sort: (topic) => topic.partitions,
      },
      { title: "Replicas", class: "num wide", cell: (topic) => topic.replication_factor },
      {
        title: "Records",
        class: "num wide",
        cell: ({ name, kind }) => (kind === "cache" ? NONE : lazyCell(details.get(name), recordCount)),
      },
      ...rateColumns(activity),
      {
        title: "Size",
        class: "num",
        cell: ({ name }) => lazyCell(details.get(name), (all) => atLeast(all.bytes, all.unavailable > 0, bytes)),
        sort: ({ name }) => activity.data?.of(name).size_bytes ?? 0,
      },
      { title: "Health", cell: ({ name }) => lazyCell(details.get(name), healthBadge) },
    ],
  });
  return () => [
    pageHeader(
      "Topics",
      topics.data &&
        `${plural(topics.data.length, "topic")} with ${plural(
          sum(topics.data, (one) => one.partitions),
          "partition",
        )}.`,
      may.topic("manage") && button("Create topic", () => createTopic("stream"), { class: "primary" }),
    ),
    gapNotice(activity.data),
    h(
      "div.card",
      loaded(topics, (all) => table.draw(all, undefined, listingNote(topics))),
    ),
  ];
}
