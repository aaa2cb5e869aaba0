// Shows records: a table of previews, and each one's key, value and headers.

import { exchangeName } from "../lib/amqp.js";
import { isTombstone } from "../lib/compaction.js";
import { h } from "../lib/dom.js";
import { NONE, bytes, count, plural, time } from "../lib/format.js";
import { copyButton } from "./dialog.js";
import { Table } from "./table.js";
import { badge, facts, muted, nameLink, notice } from "./widgets.js";

/** @import { Child } from "../lib/dom.js" */

/** Values are requested only up to this size. */
const MAX_VALUE_BYTES = 32 << 10;
/** The query parameters of every request for records to show. */
export const PRESENTATION = { max_value_bytes: MAX_VALUE_BYTES, decode: "true" };
/** @type {Record<string, string>} */
const SCHEMA_FORMATS = { avro: "Avro", protobuf: "Protobuf", json: "JSON Schema" };
const PREVIEW_CHARS = 200;
export const HEX_BYTES = 4096;
const MAX_HEADERS = 100;
/** The record headers that a record's `amqp` presents. */
const ENCODED_HEADER = /^lockgate-(amqp-properties|deaths|exchange|routing-key|priority|expiration-ms)$/;
const DEATH_HEADER = /^x-(death$|(first|last)-death-)/;
const MAX_INDENT = 20;
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|[{[]\s*[}\]]|[{}[\],:]|[^\s{}[\],:"]+/g;

/** @param {Api.Message} record */
export const recordKey = (record) => `${record.partition}:${record.offset}`;

/** @param {string} binary One character per byte. */
const hex = (binary) => [...binary].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");

/** @param {string} text @param {number} size */
const firstBytes = (text, size) => text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(size)).read);

/** @param {string} base64 */
function hexDump(base64) {
  const rows =
    atob(base64.slice(0, 2 * HEX_BYTES))
      .slice(0, HEX_BYTES)
      .match(/[^]{1,16}/g) ?? [];
  const line = (/** @type {string} */ row, /** @type {number} */ at) =>
    `${(at * 16).toString(16).padStart(4, "0")}  ${hex(row).padEnd(47)}  ${row.replace(/[^ -~]/g, ".")}`;
  return rows.map(line).join("\n");
}

/** @param {string | null} text @param {string | undefined} base64 @param {number} [max] */
export function inline(text, base64, max = PREVIEW_CHARS) {
  if (base64 !== undefined) return [badge("binary"), " ", hex(atob(base64).slice(0, max / 3))];
  if (!text) return muted(text === null ? "null" : "empty");
  return text.length > max ? `${text.slice(0, max)}…` : text;
}

/**
 * Indents and colors a JSON object or array. It keeps the original tokens, because parsing would round large numbers.
 * @param {string} text
 * @returns {Child} Nothing if the text is something else.
 */
function prettyJson(text) {
  try {
    if (typeof JSON.parse(text) !== "object") return undefined;
  } catch {
    return undefined;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
  return (text.match(JSON_TOKEN) ?? []).map((token, at, all) => {
    if (token === "{" || token === "[") return (depth++, token + newline());
    if (token === "}" || token === "]") return (depth--, newline() + token);
    if (token === "," || token === ":") return token + (token === "," ? newline() : " ");
    if (all[at + 1] === ":") return h("span.json-key", token);
    return h(token.startsWith('"') ? "span.json-string" : "span.json-literal", token);
  });
}

/**
 * @param {Pick<Api.Message, "value" | "value_base64" | "value_bytes"> & { is_truncated?: boolean }} content
 * @param {Child} [remark] Shown above the value.
 */
export function valueView({ value, value_base64: base64, value_bytes: size, is_truncated }, remark) {
  const shown = Math.min(base64 === undefined ? MAX_VALUE_BYTES : HEX_BYTES, size);
  // A cache's values arrive whole.
  const text = value && shown < size && !is_truncated ? firstBytes(value, shown) : value;
  const json = text !== null && prettyJson(text);
  const whole = base64 ?? value;
  return h(
    "div",
    h(
      "div.actions",
      h("h3", "Value"),
      badge(base64 === undefined ? (json ? "JSON" : "text") : "binary"),
      shown < size && badge(`first ${bytes(shown)} of ${bytes(size)}`, "warn"),
      whole && !is_truncated && copyButton(base64 === undefined ? "Copy" : "Copy as Base64", whole),
    ),
    remark,
    base64 === undefined ? h("pre", json || text || inline(text, undefined)) : h("pre.hex", hexDump(base64)),
  );
}

/** @param {Api.Decoded} decoded */
const schemaName = (decoded) => `schema ${decoded.schema_id ?? decoded.schema_guid}`;

/** @param {Api.Decoded} decoded */
const formatName = ({ format = "" }) => SCHEMA_FORMATS[format] ?? format;

/**
 * The bytes of a key or value that names a schema. They are binary even where they happen to be valid UTF-8.
 * @param {string | null} text
 * @param {string | undefined} base64
 */
const storedBytes = (text, base64) =>
  base64 ?? btoa(String.fromCharCode(...new TextEncoder().encode(text ?? "").subarray(0, HEX_BYTES)));

/**
 * @param {string | null} text
 * @param {string | undefined} base64
 * @param {Api.Decoded | undefined} decoded
 * @param {number} [max]
 */
function inlineDecoded(text, base64, decoded, max) {
  if (decoded?.text !== undefined) return inline(decoded.text, undefined, max);
  return inline(text, decoded ? storedBytes(text, base64) : base64, max);
}

/** @param {Api.Message} record @param {Api.Decoded} decoded */
function decodedValueView({ value, value_base64, value_bytes: size, is_truncated }, decoded) {
  const { text, type_name, error } = decoded;
  const stored = storedBytes(value, value_base64);
  if (text === undefined) {
    const isCut = is_truncated || (value_base64 === undefined && size > HEX_BYTES);
    return valueView(
      { value: null, value_base64: stored, value_bytes: size, is_truncated: isCut },
      notice("warn", `The value is not decoded with ${schemaName(decoded)}: ${error}`),
    );
  }
  return h(
    "div",
    h(
      "div.actions",
      h("h3", "Value"),
      badge(formatName(decoded), "info"),
      muted([type_name, schemaName(decoded)].filter(Boolean).join(", ")),
      decoded.is_truncated ? badge(`first ${bytes(MAX_VALUE_BYTES)}`, "warn") : copyButton("Copy", text),
    ),
    h("pre", prettyJson(text) || text),
    h(
      "details",
      h("summary", size > HEX_BYTES ? `Stored bytes (first ${bytes(HEX_BYTES)})` : "Stored bytes"),
      h("pre.hex", hexDump(stored)),
    ),
  );
}

/** @param {Api.Message} record */
function keyView({ key, key_base64, key_decoded: decoded }) {
  const content = h("span.mono", inlineDecoded(key, key_base64, decoded, HEX_BYTES));
  if (!decoded) return content;
  const note = decoded.error
    ? `Not decoded with ${schemaName(decoded)}: ${decoded.error}`
    : `${formatName(decoded)}, ${schemaName(decoded)}`;
  return [content, h("div.muted", note)];
}

/** @param {unknown} value */
const asText = (value) => (typeof value === "string" ? value : JSON.stringify(value));

/** An AMQP message's headers, and then the record's other ones. @param {Api.Message} record @returns {Api.Header[]} */
function headersOf({ headers, amqp }) {
  if (!amqp) return headers;
  const table = amqp.properties.headers ?? {};
  const own = Object.entries(table).filter(([name]) => !(amqp.deaths.length && DEATH_HEADER.test(name)));
  const others = headers.filter(({ name }) => !ENCODED_HEADER.test(name) && !Object.hasOwn(table, name));
  return [...own.map(([name, value]) => ({ name, value: asText(value) })), ...others];
}

/** @param {Api.AmqpDelivery} amqp */
function amqpDetails({ exchange, routing_key, properties, deaths }) {
  const named = Object.entries({ exchange: exchangeName(exchange), routing_key, ...properties });
  const death = (/** @type {Api.Death} */ one) => [
    h("div", badge(one.reason.slice(0, 30), "bad"), ` ${plural(one.count, "time")}, first at ${time(one.time_ms)}`),
    h("div.muted", `from ${exchangeName(one.exchange)} with ${one.routing_keys.map((key) => `"${key}"`).join(", ")}`),
  ];
  return [
    h("h3", "AMQP properties"),
    facts(named.filter(([name]) => name !== "headers").map(([name, value]) => [name, h("span.mono", asText(value))])),
    deaths.length > 0 && [h("h3", "Death history"), facts(deaths.map((one) => [one.queue, death(one)]))],
  ];
}

/** @param {Api.Message} record */
function searchText({ key, value, key_decoded, value_decoded, headers, amqp }) {
  const texts = [key_decoded?.text ?? key, value_decoded?.text ?? value];
  return [...texts, ...headers.map((one) => `${one.name}=${one.value}`), JSON.stringify(amqp?.properties)].join("\n");
}

/** @param {Api.Message} record */
function details(record) {
  const headers = headersOf(record);
  return h(
    "div.record",
    record.value_decoded ? decodedValueView(record, record.value_decoded) : valueView(record),
    h(
      "div",
      h("h3", "Record"),
      facts([
        ["Key", keyView(record)],
        ...(record.topic ? /** @type {[string, Child][]} */ ([["Kept in", nameLink("queues", record.topic)]]) : []),
        ["Position", `partition ${record.partition}, offset ${record.offset}`],
        ["Timestamp", `${time(record.timestamp_ms)} (${record.timestamp_ms})`],
        ["Size", bytes(record.value_bytes)],
        ...(record.state ? /** @type {[string, Child][]} */ ([["Failures", record.failures]]) : []),
      ]),
      record.amqp && amqpDetails(record.amqp),
      h("h3", headers.length > MAX_HEADERS ? `Headers (first ${MAX_HEADERS} of ${count(headers.length)})` : "Headers"),
      headers.length === 0
        ? muted(NONE)
        : facts(
            headers
              .slice(0, MAX_HEADERS)
              .map((header) => [header.name, h("span.mono", inline(header.value, header.value_base64, HEX_BYTES))]),
          ),
    ),
  );
}

/**
 * @param {string} noun
 * @param {string} hint Shown if there are none.
 * @param {import("./table.js").Column<Api.Message>[]} [columns] Further columns, before the key. Buttons go last.
 * @param {{ isEnabled: () => boolean, gapBefore: (record: Api.Message) => number | undefined }} [compaction]
 */
export function recordTable(noun, hint, columns = [], compaction) {
  const offset = (/** @type {Api.Message} */ record) => {
    const gap = compaction?.gapBefore(record) ?? 0;
    return [record.offset, gap > 0 && h("small.muted.description", `after ${count(gap)} removed`)];
  };
  const value = (/** @type {Api.Message} */ record) =>
    compaction?.isEnabled() && isTombstone(record)
      ? badge("tombstone", "warn")
      : h(
          "div.preview",
          record.value_decoded?.error && [badge("not decoded", "warn"), " "],
          inlineDecoded(record.value, record.value_base64, record.value_decoded),
        );
  const key = (/** @type {Api.Message} */ record) =>
    h("div.preview.key", inlineDecoded(record.key, record.key_base64, record.key_decoded));
  return new Table({
    noun,
    hint,
    // Dead letters come from several topics, whose offsets overlap.
    key: (record) => (record.topic ? `${record.topic} ` : "") + recordKey(record),
    label: recordKey,
    expand: details,
    searchLabel: "Filter loaded messages",
    searchHint:
      `The filter skips other messages, binary data and text after the first ${bytes(MAX_VALUE_BYTES)}. ` +
      "A topic's Search tab covers all of its records.",
    search: searchText,
    columns: [
      { title: "Partition", class: "num wide", cell: (record) => record.partition },
      { title: "Offset", class: "num", cell: offset },
      { title: "Timestamp", class: "wide nowrap", cell: (record) => time(record.timestamp_ms) },
      ...columns.filter(({ title }) => title),
      { title: "Key", class: "wide", cell: key },
      { title: "Value", class: "fill", cell: value },
      { title: "Size", class: "num wide", cell: (record) => bytes(record.value_bytes) },
      ...columns.filter(({ title }) => !title),
    ],
  });
}
