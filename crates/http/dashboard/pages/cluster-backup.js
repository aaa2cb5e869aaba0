// The last backup point, the latest restore, and the topics whose retention is on hold.

import { h } from "../lib/dom.js";
import { bytes, count, duration, plural, sentence, shortName, time } from "../lib/format.js";
import { badge, card, chips, empty, facts, loaded, meter, notice } from "../ui/widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Resource } from "../lib/scope.js" */
/** @typedef {[label: string, value: Child]} Fact */

/** @param {number} ms */
const age = (ms) => `${duration(Math.max(1000, Math.round(ms / 1000) * 1000))} old`;

/** @param {Api.BackupStatus} backup @param {boolean} hasLeader @returns {Fact[]} */
function pointFacts({ enabled, last_point: id, last_point_ms, age_ms, cache_age_ms }, hasLeader) {
  if (!enabled) return [["Last complete point", "backups are off on this node"]];
  if (id === null) return [["Last complete point", hasLeader ? "none yet" : "unknown"]];
  /** @type {Fact[]} */
  const items = [
    ["Last complete point", age_ms === null ? "age unknown" : age(age_ms)],
    ["Point", [h("code", id), last_point_ms !== null && ` of ${time(last_point_ms)}`]],
  ];
  if (cache_age_ms !== null) items.push(["Large caches", `up to ${age(cache_age_ms)}`]);
  return items;
}

/** @param {Api.RestoreStatus} restore */
function progress({ partitions, restored_partitions, bytes: total, restored_bytes }) {
  if (partitions === null) return "unknown";
  const text =
    `${count(restored_partitions)} of ${plural(partitions, "partition")}, ` +
    `${bytes(restored_bytes)} of about ${bytes(total)}`;
  return h("div.usage", h("span", text), meter(total ? restored_bytes / total : restored_partitions / partitions));
}

/** @param {Api.RestoreStatus} restore @returns {Fact[]} */
function restoreFacts(restore) {
  const { point, topic, name, done, failed, notes } = restore;
  const state = failed ? badge("failed", "bad") : done ? badge("done", "good") : badge("running", "info");
  const subject = topic ? `topic ${shortName(topic)}` : "the whole cluster";
  const renamed = name && name !== topic ? ` as ${shortName(name)}` : "";
  /** @type {Fact[]} */
  const items = [["Restore", [state, ` ${subject}${renamed}, from `, h("code", point)]]];
  if (!done) items.push(["Progress", progress(restore)]);
  if (notes.length) items.push(["Notes", notes.map((note) => h("div", sentence(note)))]);
  return items;
}

/** @param {Api.BackupStatus} backup @returns {Fact[]} */
function holdFacts({ held, held_topics: names }) {
  if (held === 0) return [];
  const hint = h("div", `${plural(held, "topic")}, until `, h("code", "lockgate backup release"));
  const omitted = held > names.length && ` and ${count(held - names.length)} more`;
  return [["Retention on hold", [hint, chips(names.map(shortName)), omitted]]];
}

/** @param {Api.Cluster} cluster */
function status({ backup, catalog_leader }) {
  const hasLeader = catalog_leader !== null;
  if (!backup) return hasLeader ? empty("Backups are off", "Set object_store.url to turn them on.") : empty("Unknown");
  const { error, restore } = backup;
  return [
    error && notice("bad", h("span", sentence(error))),
    restore?.error && notice("warn", h("span", sentence(`the restore is retrying: ${restore.error}`))),
    facts([...pointFacts(backup, hasLeader), ...(restore ? restoreFacts(restore) : []), ...holdFacts(backup)]),
  ];
}

/** An age from before a failed request would look current, so it is not kept. @param {Resource<Api.Cluster>} cluster */
export const backupCard = (cluster) =>
  cluster.error
    ? card("Backup", empty("Unknown", sentence(cluster.error.message)))
    : card("Backup", loaded(cluster, status), cluster.data?.backup?.overdue && badge("overdue", "bad"));
