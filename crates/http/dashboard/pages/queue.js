// A topic's work groups: counts, unsettled messages, dead letters and settings.

import { get, pathOf, query, segment, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { NONE, count, duration, plural, shortName } from "../lib/format.js";
import { messageGap, partitionGap } from "../lib/gaps.js";
import { may } from "../lib/identity.js";
import { currentRoute, href, hrefWith } from "../lib/route.js";
import { activityTab } from "../ui/activity.js";
import { confirm, field, loadThenOpen, openDialog, perform } from "../ui/dialog.js";
import { PRESENTATION, recordKey, recordTable } from "../ui/record.js";
import { settingsTable } from "../ui/settings.js";
import {
  backLink,
  badge,
  button,
  empty,
  loaded,
  notice,
  pageHeader,
  rowButton,
  select,
  switcher,
  tabs,
  tiles,
} from "../ui/widgets.js";
import { queueBindingsTab, queuePoliciesTab } from "./amqp.js";
import { publishRecord } from "./publish.js";
import { consumersTab } from "./queue-consumers.js";
import { chooseGroup, queueBadge, workFigure } from "./queues.js";
import { deadHeader, redrive, redriveOne } from "./redrive.js";
import { searchTab } from "./search.js";
import { fullName, loadTopic } from "./topic.js";

/** @import { View } from "../lib/dom.js" */
/** @import { Resource, Scope } from "../lib/scope.js" */

/**
 * @typedef {object} Queue What the tabs of a work group share.
 * @property {string} name The topic's full name.
 * @property {string} path The work group's path.
 * @property {Resource<Api.Topic>} topic
 * @property {Resource<Api.WorkGroupDescription>} group
 * @property {EventTarget} changes Emits `change` after each action of the user.
 * @property {() => boolean} [showsOtherRows] Whether the open tab lists something other than what a purge removes.
 */

const PEEK = query({ limit: 100, partial: "true", ...PRESENTATION });
/** @type {Record<string, import("../ui/widgets.js").Tone>} */
const STATES = { ready: "good", leased: "info", blocked: "warn", dead: "bad" };

/** @param {EventTarget} changes */
const announce = (changes) => changes.dispatchEvent(new Event("change"));

/** Loads messages once and after each action; polling would remove them while they are being read.
 * @param {Scope} scope @param {Queue} queue @param {string} path @returns {Resource<Api.Messages>} */
function peek(scope, { changes }, path) {
  const messages = scope.poll(0, (signal) => get(path + PEEK, signal));
  changes.addEventListener("change", messages.refresh, { signal: scope.signal });
  return messages;
}

/** @param {Api.Messages} messages */
const peekNote = ({ items, more }) => more && `Only the first ${count(items.length)} are shown.`;

/** @param {Queue} queue @param {Api.Message} message */
const confirmCancel = ({ path, changes }, { partition, offset }) =>
  confirm({
    title: `Cancel message ${partition}:${offset}?`,
    text: "This removes it from the work group without a dead letter. A worker that holds it loses its lease.",
    submit: "Remove message",
    action: async () => {
      const { discarded } = await send("POST", `${path}/cancel`, { partition, offset });
      announce(changes);
      return discarded ? "Cancelled the message" : "The message was already settled";
    },
  });

/** @param {Scope} scope @param {Queue} queue */
function messagesTab(scope, queue) {
  const messages = peek(scope, queue, `${queue.path}/messages`);
  const table = recordTable("unsettled messages", "The group has settled every message.", [
    { title: "State", cell: ({ state = "" }) => badge(state, STATES[state]) },
    { title: "", cell: (message) => rowButton("Cancel", recordKey(message), () => confirmCancel(queue, message)) },
  ]);
  queue.showsOtherRows = () => !scope.signal.aborted && table.isFiltered;
  return () =>
    h(
      "div.card",
      loaded(messages, (all) =>
        table.drawPartial(messageGap(all), all.items, button("Refresh", messages.refresh), peekNote(all)),
      ),
    );
}

/** The last line of an error text usually names the cause. @param {Api.Message} letter */
function errorCell(letter) {
  const error = deadHeader(letter, "error")?.slice(0, 1024).trim();
  return error ? h("div.preview.key", { title: error }, error.split("\n").at(-1)) : NONE;
}

/** Where dead messages go without a dead-letter topic. @param {Queue} queue */
function deadLetterNotice({ group, topic }) {
  if (group.data?.settings.dead_letter !== "none" || !topic.data) return undefined;
  const exchange = topic.data.settings.find((one) => one.name === "dead_letter_exchange")?.value ?? "none";
  if (exchange === "none")
    return notice(
      "warn",
      "This group has no dead-letter topic, so its dead messages are dropped. Set dead_letter to keep them.",
    );
  const target = exchange === '""' ? "the default exchange" : ["the exchange ", h("code", exchange)];
  return notice("info", h("span", "Dead messages go to ", target, ". This list has those that wait in its queues."));
}

/** @param {Scope} scope @param {Queue} queue */
function deadLettersTab(scope, queue) {
  const letters = peek(scope, queue, `${pathOf("topics", queue.name)}/dead-letters`);
  /** @param {Api.Message} message @param {string} name */
  const header = (message, name) => deadHeader(message, name)?.slice(0, 30) ?? NONE;
  const table = recordTable(
    "dead letters",
    "Messages arrive here when they are rejected, expire or run out of attempts.",
    [
      { title: "Reason", cell: (message) => badge(header(message, "reason"), "bad") },
      { title: "Group", class: "wide nowrap", cell: (message) => header(message, "group") },
      { title: "Error", class: "wide", cell: errorCell },
      {
        title: "",
        cell: (message) =>
          may.topic("publish", queue.name) &&
          rowButton("Redrive", recordKey(message), () =>
            redriveOne(queue.name, message, () => announce(queue.changes)),
          ),
      },
    ],
  );
  queue.showsOtherRows = () => !scope.signal.aborted;
  return () => [
    deadLetterNotice(queue),
    h(
      "div.card",
      loaded(letters, (all) =>
        table.drawPartial(
          messageGap(all),
          all.items,
          [
            button("Refresh", letters.refresh),
            may.topic("publish", queue.name) &&
              button("Redrive", () => redrive(queue.name, table.matching(all.items), () => announce(queue.changes)), {
                class: "primary",
                disabled: !all.items.length,
              }),
          ],
          peekNote(all),
        ),
      ),
    ),
  ];
}

/** @param {Queue} queue */
function settingsTab({ name, path, topic, group }) {
  const table = settingsTable({
    mayEdit: may.topic("manage", name),
    version: () => undefined,
    save: (set) => send("PATCH", path, { set }),
    refresh: group.refresh,
  });
  return () =>
    group.data &&
    h(
      "div.card",
      table.draw(
        Object.entries(group.data.settings).map(([setting, value]) => {
          const { allowed = "", description = "" } = topic.data?.settings.find((one) => one.name === setting) ?? {};
          return {
            name: setting,
            value,
            allowed,
            description,
            source: group.data?.overridden.includes(setting) ? "set" : undefined,
          };
        }),
        undefined,
        "These override the topic's settings for this work group.",
      ),
    );
}

/** What a purge removes. @param {Api.WorkCounts} counts */
function purgeExtent({ ready, delayed, leased, blocked, dead, unavailable_partitions: unavailable }) {
  const total = ready + delayed + leased + blocked + dead;
  if (unavailable.length === 0) return [h("strong", plural(total, "unsettled message")), ` (${count(leased)} leased)`];
  return h("strong", total ? `at least ${plural(total, "unsettled message")}` : "an unknown number of messages");
}

/** @param {Queue} queue @param {Api.WorkGroupDescription} group */
function confirmPurge({ name, path, changes, showsOtherRows }, { name: group, counts }) {
  const gap = partitionGap(counts.unavailable_partitions);
  openDialog({
    title: `Purge ${shortName(name)}?`,
    submit: "Purge",
    isDestructive: true,
    content: () => [
      h(
        "p",
        "This removes ",
        purgeExtent(counts),
        ` from the work group ${shortName(group)}, and any that arrive before you confirm. `,
        "It cannot be undone.",
      ),
      gap && notice("warn", `The count is incomplete: ${gap}. The purge stops at a partition that is unavailable.`),
      showsOtherRows?.() &&
        field("all", "Purge the whole work group, regardless of the rows shown", { type: "checkbox", required: true }),
    ],
    action: async () => {
      const { discarded } = await send("POST", `${path}/purge`);
      announce(changes);
      return `Purged ${plural(discarded, "message")}`;
    },
  });
}

/** @param {Queue} queue @param {Api.WorkGroup} group */
function groupActions(queue, { paused }) {
  const { path, changes } = queue;
  const pause = async () => {
    await send("PATCH", path, { paused: !paused });
    announce(changes);
    return paused ? "Resumed deliveries" : "Paused deliveries";
  };
  const purge = () =>
    loadThenOpen(
      () => get(path),
      (group) => confirmPurge(queue, group),
    );
  return [button(paused ? "Resume" : "Pause", () => perform(pause)), button("Purge", purge, { class: "danger" })];
}

/** @param {Api.WorkCounts} counts */
const countTiles = (counts) =>
  tiles(
    [
      "Ready",
      workFigure(counts, counts.ready),
      counts.blocked ? `${count(counts.blocked)} more blocked by key` : "waiting for a worker",
    ],
    [
      "Leased",
      workFigure(counts, counts.leased),
      counts.unavailable_partitions.length ? "held by workers" : plural(counts.members, "worker"),
    ],
    [
      "Delayed",
      workFigure(counts, counts.delayed),
      counts.next_due_ms === null ? "delay or backoff" : `next in ${duration(counts.next_due_ms)}`,
    ],
    ["Oldest", workFigure(counts, counts.oldest_age_ms, duration), "unsettled message"],
    ["Acked", workFigure(counts, counts.acked), "in total"],
    [
      "Dead-lettered",
      workFigure(counts, counts.dead_lettered),
      counts.dead ? `${count(counts.dead)} more pending` : "in total",
    ],
    ["Dropped", workFigure(counts, counts.dropped), "in total"],
  );

/** @param {Api.WorkGroupDescription} group */
function groupSummary({ counts }) {
  const { dead_letter_error: error, unavailable_partitions: unavailable, waiting } = counts;
  return [
    error && notice("bad", `Dead messages cannot be published: ${error}`),
    unavailable.length > 0 &&
      notice("warn", `The counts leave out ${plural(unavailable.length, "unavailable partition")}.`),
    countTiles(counts),
    waiting.length > 0 && notice("info", `Why messages wait: ${waiting.join("; ")}.`),
  ];
}

/** @typedef {(scope: Scope, topic: Api.Topic) => View} TopicTab */

/** Starts a tab once the topic has loaded. @param {Queue} queue @param {TopicTab} start */
const withTopic = (queue, start) => (/** @type {Scope} */ scope) => {
  /** @type {View | undefined} */
  let view;
  return () => loaded(queue.topic, (topic) => (view ??= start(scope, topic))());
};

/** A stream has work groups too, but AMQP does not reach it. @param {Queue} queue @param {TopicTab} start */
const withQueue = (queue, start) =>
  withTopic(queue, (scope, topic) =>
    topic.kind === "queue" ? start(scope, topic) : () => h("div.card", empty("Only queues have bindings and policies")),
  );

/** @param {Scope} scope @param {Omit<Queue, "group">} shared @param {() => import("../lib/dom.js").Child} picker */
function groupView(scope, shared, picker) {
  /** @type {Queue} */
  const queue = { ...shared, group: scope.poll(3000, (signal) => get(shared.path, signal)) };
  queue.changes.addEventListener("change", queue.group.refresh, { signal: scope.signal });
  const mayRead = may.topic("subscribe", queue.name);
  const views = tabs(scope, [
    mayRead && ["messages", "Messages", (tab) => messagesTab(tab, queue)],
    mayRead && ["dead-letters", "Dead letters", (tab) => deadLettersTab(tab, queue)],
    mayRead && ["search", "Search", (tab) => searchTab(tab, queue.name)],
    ["activity", "Activity", (tab) => activityTab(tab, queue.name, true)],
    ["consumers", "Consumers", withTopic(queue, (tab, topic) => consumersTab(tab, queue.path, topic))],
    ["bindings", "Bindings", withQueue(queue, queueBindingsTab)],
    ["policies", "Policies", withQueue(queue, queuePoliciesTab)],
    ["settings", "Settings", () => settingsTab(queue)],
  ]);
  // The tabs do not wait for the counts, which fail if a queue's only partition is unavailable.
  return () => {
    const { data: group } = queue.group;
    return [
      h(
        "div.toolbar.bare",
        h("div.actions", picker(), group && queueBadge(group)),
        h("div.actions", group && may.topic("manage", queue.name) && groupActions(queue, group)),
      ),
      h("div.stack", loaded(queue.group, groupSummary)),
      views(),
    ];
  };
}

/** @param {Scope} scope @param {string} given */
export function queuePage(scope, given) {
  const name = fullName(given);
  /** @type {Resource<Api.Topic>} */
  const topic = scope.poll(10_000, (signal) => loadTopic(name, signal));
  /** @type {Resource<Api.List<Api.WorkGroup>>} */
  const groups = scope.poll(10_000, (signal) => get(`${pathOf("topics", name)}/groups`, signal));
  const [show, changes] = [switcher(scope), new EventTarget()];
  /** @param {string} chosen */
  const start = (chosen) => (/** @type {Scope} */ inner) =>
    groupView(inner, { name, topic, changes, path: `${pathOf("topics", name)}/groups/${segment(chosen)}` }, () =>
      select(
        "Work group",
        (groups.data?.items ?? []).map((one) => [one.name, shortName(one.name)]),
        chosen,
        (group) => (location.hash = hrefWith({ group })),
      ),
    );
  return () => {
    const { data } = topic;
    return [
      backLink("queues", "Queues"),
      pageHeader(
        shortName(name),
        "Each work group receives every message, and its workers share them.",
        data && [
          h("a.button", { href: href("topics", name, { tab: "partitions" }) }, "Topic"),
          data.kind !== "cache" &&
            !data.settings.some((setting) => setting.name === "mirror" && setting.value !== "none") &&
            may.topic("publish", name) &&
            button("Publish", () => publishRecord(data, () => announce(changes)), { class: "primary" }),
        ],
      ),
      loaded(groups, ({ items }) => {
        const chosen = chooseGroup(items, currentRoute().parameters.get("group"))?.name;
        if (chosen) return show(`group ${chosen}`, start(chosen));
        return show("none", () => () => h("div.card", empty("No work groups", "A worker creates one by naming it.")));
      }),
    ];
  };
}
