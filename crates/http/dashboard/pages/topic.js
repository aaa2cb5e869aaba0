// One topic: its records, partitions and settings.

import { get, nameParts, pathOf, send } from "../lib/api.js";
import { isCompacted } from "../lib/compaction.js";
import { h } from "../lib/dom.js";
import { NONE, atLeast, bytes, count, plural, sentence, shortName, time } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { currentRoute, href } from "../lib/route.js";
import { activityTab } from "../ui/activity.js";
import { confirm, field, loadThenOpen, openDialog } from "../ui/dialog.js";
import { settingsTable } from "../ui/settings.js";
import { Table } from "../ui/table.js";
import { backLink, badge, button, loaded, pageHeader, switcher, tabs, tiles } from "../ui/widgets.js";
import { messageBrowser } from "./browser.js";
import { publishRecord } from "./publish.js";
import { searchTab } from "./search.js";
import { groupsTab } from "./topic-groups.js";
import { healthBadge, recordCount, totals } from "./topics.js";

/** @import { Resource, Scope } from "../lib/scope.js" */

const COUNT_TIMEOUT_MS = 5000;

/** @param {Api.Partition} partition */
function partitionState({ error, in_sync, replicas, last_possible_loss: loss }) {
  const lost =
    loss && h("small.description", `Possible loss from offset ${loss.from_offset}, found ${time(loss.found_ms)}`);
  if (error) return [badge("unavailable", "bad"), h("small.muted.description", error)];
  return [in_sync.length < replicas.length ? badge("under-replicated", "warn") : badge("in sync", "good"), lost];
}

/** @param {Api.Partition} partition */
const replicaList = ({ replicas, in_sync, leader }) =>
  h(
    "span.chips.nowrap",
    replicas.map((node) => {
      // Only a leader knows which replicas are in sync.
      const isBehind = leader !== null && !in_sync.includes(node);
      const state = leader === null ? "state unknown" : isBehind ? "out of sync" : "in sync";
      const role = node === leader ? "leader" : state;
      return h(
        "span.replica",
        { class: node === leader ? "leader" : isBehind && "behind", title: `Node ${node}: ${role}` },
        node,
        h("span.unseen", ` ${role}`),
      );
    }),
  );

/** @param {Api.Topic} topic @param {() => Promise<void>} refresh */
function addPartitions({ name, partitions }, refresh) {
  const least = partitions.length + 1;
  openDialog({
    title: "Add partitions",
    submit: "Add",
    content: () => [
      h("p", "Some keys move to the new partitions. The number of partitions cannot be reduced again."),
      field("total", "New total", { type: "number", min: least, max: 1024, value: least, required: true }),
    ],
    action: async ({ total }) => {
      await send("POST", `${pathOf("topics", name)}/partitions`, { partitions: Number(total) });
      await refresh();
      return `${shortName(name)} has ${total} partitions`;
    },
  });
}

/** @param {Resource<Api.Topic>} topic */
function partitionsTab(topic) {
  const isCache = topic.data?.kind === "cache";
  /** @type {(title: string, value: (one: Api.Partition) => number | null, format?: typeof count) => import("../ui/table.js").Column<Api.Partition>} */
  const number = (title, value, format = count) => ({
    title,
    class: "num wide",
    sort: (one) => value(one) ?? -1,
    cell: (one) => (one.error ? NONE : format(value(one))),
  });
  const offsets = [
    number("Earliest offset", (one) => one.earliest_offset),
    number("High watermark", (one) => one.high_watermark),
  ];
  /** @type {Table<Api.Partition>} */
  const table = new Table({
    noun: "partitions",
    key: (one) => String(one.partition),
    columns: [
      { title: "Partition", cell: (one) => h("strong", one.partition), sort: (one) => one.partition },
      {
        title: "Leader",
        class: "wide nowrap",
        cell: (one) => (one.leader ? `Node ${one.leader}` : NONE),
        sort: (one) => one.leader ?? 0,
      },
      { title: "Replicas", cell: replicaList },
      ...(isCache ? [] : offsets),
      number("Size", (one) => (one.high_watermark === null ? null : one.size_bytes), bytes),
      {
        title: "State",
        cell: partitionState,
        sort: (one) => (one.error ? -Infinity : one.in_sync.length - one.replicas.length),
      },
    ],
  });
  return () => {
    const { data } = topic;
    return (
      data &&
      h(
        "div.card",
        table.draw(
          data.partitions,
          !isCache &&
            may.topic("manage", data.name) &&
            button("Add partitions", () => addPartitions(data, topic.refresh)),
        ),
      )
    );
  };
}

/** @param {string} name @param {Resource<Api.Topic>} topic */
function settingsTab(name, topic) {
  const table = settingsTable({
    mayEdit: may.topic("manage", name),
    version: () => topic.data?.version,
    save: (set, version) => send("PATCH", pathOf("topics", name), { set, if_version: version }),
    refresh: topic.refresh,
  });
  return () =>
    topic.data &&
    h(
      "div.card",
      table.draw(
        topic.data.settings.map((one) => ({ ...one, source: one.origin === "topic" ? "set" : undefined })),
        undefined,
        `Durability: ${topic.data.durability}`,
      ),
    );
}

/** What a deletion removes. An unavailable topic cannot be counted, but can be deleted. @param {Api.Topic} topic */
async function describeContents(topic) {
  const { name, kind } = topic;
  const read = (/** @type {string} */ part) =>
    get(`${pathOf("topics", name)}/${part}`, AbortSignal.timeout(COUNT_TIMEOUT_MS));
  try {
    if (kind === "cache") return plural((await read("cache")).keys, "key");
    const all = totals({ ...topic, partitions: (await read("partitions")).items });
    if (all.unavailable && !all.records) return "an unknown number of records";
    if (all.unavailable && all.isUpperBound) return `at least ${bytes(all.bytes)} of records`;
    const bound = all.unavailable ? "at least " : all.isUpperBound ? "at most " : "";
    return `${bound}${plural(all.records, "record")} (${bytes(all.bytes)})`;
  } catch {
    return `an unknown number of ${kind === "cache" ? "keys" : "records"}`;
  }
}

/** @param {Api.Topic} topic */
const deleteTopic = (topic) =>
  loadThenOpen(
    () => describeContents(topic),
    (contents) => confirmDeletion(topic, contents),
  );

/** @param {Api.Topic} topic @param {string} contents */
const confirmDeletion = ({ name, kind }, contents) =>
  confirm({
    title: `Delete ${shortName(name)}?`,
    text: `This deletes ${contents}${kind === "cache" ? "" : " and all cursors and work groups"}. It cannot be undone.`,
    submit: "Delete topic",
    name: shortName(name),
    action: async () => {
      await send("DELETE", pathOf("topics", name));
      location.hash = href("topics");
      return `Deleted ${shortName(name)}`;
    },
  });

/** The full name, if the URL has a short one. @param {string} name */
export const fullName = (name) => (name.split("/").length < 3 ? nameParts(name).join("/") : name);

/**
 * Describes the page's topic. If the URL has its AMQP name, the page moves to the stored one, which grants match.
 * @param {string} name @param {AbortSignal} signal
 */
export async function loadTopic(name, signal) {
  /** @type {Api.Topic} */
  const topic = await get(pathOf("topics", name), signal);
  const route = currentRoute();
  if (topic.name !== name && fullName(route.name) === name)
    location.replace(href(route.section, topic.name, Object.fromEntries(route.parameters)));
  return topic;
}

/** @param {Scope} scope @param {string} given */
export function topicPage(scope, given) {
  const name = fullName(given);
  /** @type {Resource<Api.Topic>} */
  const topic = scope.poll(5000, (signal) => loadTopic(name, signal));
  const published = new EventTarget();
  const onPublished = () => {
    topic.refresh();
    published.dispatchEvent(new Event("published"));
  };
  /** @param {string} kind */
  const views = (kind) => (/** @type {Scope} */ inner) =>
    tabs(inner, [
      kind !== "cache" &&
        may.topic("subscribe", name) && ["messages", "Messages", (tab) => messageBrowser(tab, name, topic, published)],
      kind !== "cache" && may.topic("subscribe", name) && ["search", "Search", (tab) => searchTab(tab, name)],
      ["partitions", "Partitions", () => partitionsTab(topic)],
      ["activity", "Activity", (tab) => activityTab(tab, name, kind === "queue")],
      kind === "stream" && ["groups", "Groups", (tab) => groupsTab(tab, name)],
      ["settings", "Settings", () => settingsTab(name, topic)],
    ]);
  const show = switcher(scope);
  return () => {
    const { data } = topic;
    const all = data && totals(data);
    const isCache = data?.kind === "cache";
    const isMirror = data?.settings.some((setting) => setting.name === "mirror" && setting.value !== "none");
    return [
      backLink("topics", "Topics"),
      pageHeader(
        [shortName(name), all && healthBadge(all), isMirror && badge("read-only mirror")],
        data && `${isCompacted(data) ? "Compacted stream" : sentence(data.kind)}, created ${time(data.created_ms)}.`,
        data && [
          h("a.button", { href: href(isCache ? "caches" : "queues", name) }, isCache ? "Keys" : "Work groups"),
          may.topic("manage", name) && button("Delete", () => deleteTopic(data), { class: "danger" }),
          !isCache &&
            !isMirror &&
            may.topic("publish", name) &&
            button("Publish", () => publishRecord(data, onPublished), { class: "primary" }),
        ],
      ),
      loaded(topic, ({ kind, partitions, replication_factor }) => [
        tiles(
          isCache ? ["Kind", "Cache"] : ["Records", all && recordCount(all)],
          ["Size", atLeast(all?.bytes, Boolean(all?.unavailable), bytes)],
          ["Partitions", count(partitions.length)],
          ["Replicas", replication_factor],
        ),
        show(kind, views(kind)),
      ]),
    ];
  };
}
