// Reads a cache's entry, and the forms that change one.

import { ApiError, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { shortName } from "../lib/format.js";
import { confirm, field, fieldRow, openDialog } from "../ui/dialog.js";
import { cachePath } from "./caches.js";
import { FORMATS, encodeValue } from "./publish.js";

/** @import { Values } from "../ui/dialog.js" */
/** @typedef {(changed: Api.CacheKeyName) => Promise<void>} OnChange */

const TITLE_CHARS = 60;
const CHANGED = "the key changed after you opened it; cancel, review it and try again";

/** Identifies a key: quoted text, or Base64. @param {Api.CacheKeyName} entry */
export const keyLabel = ({ key, key_base64 }) => key_base64 ?? `"${key}"`;

/** @param {Api.CacheKeyName} entry */
function title(entry) {
  const label = keyLabel(entry);
  return label.length > TITLE_CHARS ? `${label.slice(0, TITLE_CHARS)}…` : label;
}

/** @param {Api.CacheKeyName} entry @returns {Record<string, string>} */
const keyField = ({ key, key_base64 }) => (key_base64 === undefined ? { key: key ?? "" } : { key_base64 });

/**
 * @param {string} name @param {Api.CacheKeyName} entry @param {AbortSignal} signal
 * @returns {Promise<Api.CacheEntry | null>}
 */
export async function readEntry(name, { key, key_base64 }, signal) {
  const body = key_base64 === undefined ? { keys: [key] } : { keys_base64: [key_base64] };
  return (await send("POST", `${cachePath(name)}/get`, body, signal)).items[0];
}

/** @param {number | null} ms @param {string} placeholder What an empty field means. */
const ttlField = (ms, placeholder) =>
  field("ttl", "TTL (s)", { type: "number", min: 1, value: ms === null ? "" : Math.ceil(ms / 1000), placeholder });

/** @param {Values} values */
const ttlMs = ({ ttl }) => (ttl ? Number(ttl) * 1000 : undefined);

/**
 * Waits for a conditional write, and has the key read again whatever its outcome.
 * @param {Promise<unknown>} request @param {() => Promise<void>} refresh @param {string} conflict Explains a 412.
 */
async function settle(request, refresh, conflict) {
  try {
    await request;
  } catch (error) {
    throw error instanceof ApiError && error.status === 412 ? new Error(conflict) : error;
  } finally {
    await refresh();
  }
}

/** @param {string} name @param {OnChange} onChange */
export function putEntry(name, onChange) {
  openDialog({
    title: `Put a key in ${shortName(name)}`,
    submit: "Put",
    content: () => [
      field("key", "Key", { required: true }),
      field("value", "Value", { rows: 6 }),
      fieldRow(field("encoding", "Format", { choices: FORMATS }), ttlField(null, "cache default")),
      field("replace", "Replace the key if it exists", { type: "checkbox" }),
    ],
    action: async (values) => {
      const entry = { key: values.key };
      const body = { ...entry, ...encodeValue(values), ttl_ms: ttlMs(values), if_absent: !values.replace };
      await settle(send("PUT", `${cachePath(name)}/entry`, body), () => onChange(entry), "the key already exists");
      return `Saved ${title(entry)}`;
    },
  });
}

/** A text area would turn carriage returns into line feeds, so text with one is edited as Base64. @param {Api.CacheEntry} entry */
function editable({ value, value_base64 }) {
  if (value !== null && !value.includes("\r")) return { encoding: "text", value };
  const binary = Array.from(new TextEncoder().encode(value ?? ""), (byte) => String.fromCharCode(byte)).join("");
  return { encoding: "base64", value: value_base64 ?? btoa(binary) };
}

/** @param {string} name @param {Api.CacheEntry} entry @param {OnChange} onChange */
export function editEntry(name, entry, onChange) {
  const { encoding, value } = editable(entry);
  openDialog({
    title: `Edit ${title(entry)}`,
    submit: "Save",
    content: () => [
      field("value", "Value", { rows: 6, value }),
      fieldRow(
        field("encoding", "Format", { choices: FORMATS, value: encoding }),
        ttlField(entry.ttl_ms, "cache default"),
      ),
    ],
    action: async (values) => {
      const body = { ...keyField(entry), ...encodeValue(values), ttl_ms: ttlMs(values), if_version: entry.version };
      await settle(send("PUT", `${cachePath(name)}/entry`, body), () => onChange(entry), CHANGED);
      return `Saved ${title(entry)}`;
    },
  });
}

/** @param {string} name @param {Api.CacheEntry} entry @param {OnChange} onChange */
export function setTtl(name, entry, onChange) {
  openDialog({
    title: `Set the TTL of ${title(entry)}`,
    submit: "Save",
    content: () => [
      h("p.muted", "The time counts from now. Leave it empty for no expiry."),
      ttlField(entry.ttl_ms, "none"),
    ],
    action: async (values) => {
      await send("POST", `${cachePath(name)}/touch`, { ...keyField(entry), ttl_ms: ttlMs(values) });
      await onChange(entry);
      return `${values.ttl ? "Set" : "Removed"} the TTL of ${title(entry)}`;
    },
  });
}

/** @param {string} name @param {Api.CacheEntry} entry @param {OnChange} onChange */
export function deleteEntry(name, entry, onChange) {
  confirm({
    title: `Delete ${title(entry)}?`,
    text: "This cannot be undone.",
    submit: "Delete key",
    action: async () => {
      const parameters = new URLSearchParams({ ...keyField(entry), if_version: String(entry.version) });
      await settle(send("DELETE", `${cachePath(name)}/entry?${parameters}`), () => onChange(entry), CHANGED);
      return `Deleted ${title(entry)}`;
    },
  });
}
