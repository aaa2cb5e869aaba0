// Requests to the HTTP API, with the credentials of this tab.

import { redraw } from "./dom.js";
import { learnNames, queueNames } from "./names.js";

const STORAGE_KEY = "lockgate.authorization";
const TIMEOUT_MS = 60_000;
/** The least time between two listings that only look up names. */
const LOOKUP_PAUSE_MS = 10_000;
/** A listing ends after this many pages of 1,000. */
export const MAX_PAGES = 100;

/** An error response, or with status 0 the lack of any response. */
export class ApiError extends Error {
  /** @param {number} status @param {string} kind @param {string} message */
  constructor(status, kind, message) {
    super(message);
    this.status = status;
    this.kind = kind;
  }
}

/** Emits `rejected` when the server answers 401. */
export const credentials = new EventTarget();

/** The reads of open pages whose last response the broker marked as stale. @type {Set<string>} */
const staleReads = new Set();
export const mayBeStale = () => staleReads.size > 0;

/** @param {string} path @param {Response} response @param {AbortSignal} signal Ends with the page. */
function trackStaleness(path, response, signal) {
  const [route] = path.split("?");
  if (!response.headers.has("lockgate-stale")) staleReads.delete(route);
  else if (!staleReads.has(route) && !signal.aborted) {
    staleReads.add(route);
    signal.addEventListener("abort", () => staleReads.delete(route));
  }
}

/** @param {string | null} value The Authorization header; null forgets it. */
export function setAuthorization(value) {
  if (value === null) sessionStorage.removeItem(STORAGE_KEY);
  else sessionStorage.setItem(STORAGE_KEY, value);
}

/** @returns {Record<string, string>} */
export function authorization() {
  const value = sessionStorage.getItem(STORAGE_KEY);
  return value === null ? {} : { authorization: value };
}

/** Encodes one part of a path. A browser would resolve dots, and so reach another route. @param {string} name */
export function segment(name) {
  if (/^\.{0,2}$/.test(name)) throw new Error(`"${name}" is not a valid name`);
  return encodeURIComponent(name);
}

/** Expands NAME and NAMESPACE/NAME to three parts. Further slashes belong to the last. @param {string} name */
export function nameParts(name) {
  const parts = name.split("/");
  if (parts.length > 3) return [parts[0], parts[1], parts.slice(2).join("/")];
  return ["default", "default", ...parts].slice(-3);
}

/** The path of a topic or a consumer group. @param {"topics" | "groups"} kind @param {string} name */
export function pathOf(kind, name) {
  const [tenant, namespace, own] = nameParts(name).map(segment);
  return `tenants/${tenant}/namespaces/${namespace}/${kind}/${own}`;
}

/**
 * Makes a query string of the values that are set. A list repeats its name.
 * @param {Record<string, string | string[] | number | undefined>} values
 */
export function query(values) {
  const given = Object.entries(values).filter(([, value]) => value !== undefined && value !== "");
  return `?${new URLSearchParams(given.flatMap(([name, value]) => [value].flat().map((one) => [name, String(one)])))}`;
}

/**
 * @param {string} method
 * @param {string} path Below `/v1/`.
 * @param {object} [body]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>} The response's JSON, which the caller gives a type.
 */
export async function send(method, path, body, signal) {
  const own = authorization();
  let response, text;
  try {
    response = await fetch(`v1/${path}`, {
      method,
      headers: { ...own, ...(body && { "content-type": "application/json" }) },
      body: body && JSON.stringify(body),
      cache: "no-store",
      signal: AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), ...(signal ? [signal] : [])]),
    });
    text = await response.text();
  } catch {
    const doubt = method === "GET" ? "" : "; the change may have been applied";
    throw new ApiError(0, "no_response", `the server did not respond${doubt}`);
  }
  if (signal) trackStaleness(path, response, signal);
  if (response.ok) return text ? learnNames(JSON.parse(text)) : undefined;
  // A late response to earlier credentials says nothing about the current ones.
  if (response.status === 401 && own.authorization === authorization().authorization) {
    credentials.dispatchEvent(new Event("rejected"));
  }
  const error = response.headers.get("content-type")?.includes("json") ? JSON.parse(text).error : undefined;
  throw new ApiError(response.status, error?.kind ?? "http", error?.message ?? `HTTP status ${response.status}`);
}

/** @param {string} path @param {AbortSignal} [signal] */
export const get = (path, signal) => send("GET", path, undefined, signal);

/**
 * Reads all pages of a listing.
 * @param {string} path
 * @param {AbortSignal} [signal]
 * @param {(items: any[]) => void} [onPartial] Gets the items so far, while more follow.
 * @returns {Promise<any[]>}
 */
export async function getAll(path, signal, onPartial) {
  /** @type {unknown[]} */
  let items = [];
  let after = "";
  for (let pages = 0; pages < MAX_PAGES; pages++) {
    const cursor = query({ after }).replace("?", path.includes("?") ? "&" : "?");
    /** @type {Api.List<unknown>} */
    const page = await get(path + cursor, signal);
    items = items.concat(page.items);
    if (!page.next) break;
    after = page.next;
    onPartial?.(items);
  }
  return items;
}

let lookups = Promise.resolve();
let isLookupQueued = false;
queueNames.addEventListener("missing", () => {
  if (isLookupQueued) return;
  isLookupQueued = true;
  lookups = lookups.then(async () => {
    isLookupQueued = false;
    // If this fails, the stored names remain.
    await getAll("topics").then(redraw, () => {});
    await new Promise((resolve) => setTimeout(resolve, LOOKUP_PAUSE_MS));
  });
});
