// Numbers, times and names as text.

import { applicationName, relabel } from "./names.js";

/** Stands for a value that is absent or unknown. */
export const NONE = "–";

const whole = new Intl.NumberFormat("en-US");
const rounded = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const short = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

/** @typedef {number | null | undefined} Optional */

/** @param {Optional} value */
export const count = (value) => (value == null ? NONE : whole.format(value));

/** @param {Optional} value */
export const compact = (value) => (value == null ? NONE : short.format(value));

/** A figure, or its lower bound if parts of it are missing. @param {Optional} value @param {boolean} isPartial */
export function atLeast(value, isPartial, format = count) {
  if (!isPartial) return format(value);
  return value ? `≥ ${format(value)}` : "unknown";
}

/** @param {number} value @param {string} noun */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {Optional} value */
export function bytes(value) {
  if (value == null) return NONE;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  while (value >= 1024 ** (unit + 1) && unit < units.length - 1) unit++;
  return `${rounded.format(value / 1024 ** unit)} ${units[unit]}`;
}

/** @param {Optional} value */
export const byteRate = (value) => (value == null ? NONE : `${bytes(value)}/s`);

/** @param {Optional} ms */
export function duration(ms) {
  if (ms == null) return NONE;
  if (ms > 0 && ms < 1) return `${rounded.format(ms * 1000)} µs`;
  if (ms < 1000) return `${rounded.format(ms)} ms`;
  if (ms < 60_000) return `${rounded.format(ms / 1000)} s`;
  if (ms < 600_000) return `${Math.round(ms / 6000) / 10} min`;
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${Math.round(ms / 3_600_000)} h` : `${Math.round(ms / 86_400_000)} d`;
}

/** @param {number} ms */
export const since = (ms) => duration(Math.max(1000, Math.round((Date.now() - ms) / 1000) * 1000));

/** @param {number[]} numbers */
const padded = (...numbers) => numbers.map((number) => String(number).padStart(2, "0"));

/** The local time of day. @param {number} ms */
export function clock(ms) {
  const date = new Date(ms);
  return padded(date.getHours(), date.getMinutes(), date.getSeconds()).join(":");
}

/** The local date and time. A producer can set a timestamp that no date represents. @param {number} ms */
export function time(ms) {
  const date = new Date(ms);
  if (Number.isNaN(date.getTime())) return String(ms);
  return `${padded(date.getFullYear(), date.getMonth() + 1, date.getDate()).join("-")} ${clock(ms)}`;
}

/** A name as applications know it, without the default tenant and namespace. @param {string} name */
export const shortName = (name) => applicationName(name).replace(/^default\/default\//, "");

/** An internal topic has no page. @param {string} name */
export const isInternal = (name) => /(^|\/)__[^/]*$/.test(name);

/** A message with the applications' names, capitalized unless it starts with one. @param {string} text */
export function sentence(text) {
  const [first] = text.split(" ", 1);
  return relabel(relabel(first) === first ? text.charAt(0).toUpperCase() + text.slice(1) : text);
}

/** @param {string} text */
export const lines = (text) =>
  text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);

/** Parses lines of NAME=VALUE. @param {string} text @returns {[string, string][]} */
export function pairs(text) {
  return lines(text).map((line) => {
    const at = line.indexOf("=");
    if (at < 1) throw new Error(`"${line}" is not NAME=VALUE`);
    return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
  });
}

/** @template T @param {T[]} items @param {(item: T) => number} value */
export const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);
