// Follows /v1/events. EventSource cannot send credentials in a header, so this reads the stream itself.

import { authorization } from "./api.js";
import { redraw } from "./dom.js";
import { Scope } from "./scope.js";

const KEPT = 50;
const RETRY_MS = 5000;
const MAX_EVENT_CHARS = 1 << 20;

/** @typedef {Api.Event & { id: string }} Event */

/** The newest events first. @param {Scope} scope */
export function followEvents(scope) {
  const feed = { events: /** @type {Event[]} */ ([]), isRefused: false };

  /** @param {string} block */
  const add = (block) => {
    const [id, data] = [/^id: ?(.*)$/m, /^data: ?(.*)$/m].map((field) => field.exec(block)?.[1]);
    if (id && data) feed.events = [{ ...JSON.parse(data), id }, ...feed.events].slice(0, KEPT);
  };

  /** @param {AbortSignal} signal */
  const read = async (signal) => {
    const headers = { ...authorization(), ...(feed.events[0] && { "last-event-id": feed.events[0].id }) };
    const response = await fetch("v1/events", { headers, signal, cache: "no-store" });
    feed.isRefused = response.status === 401 || response.status === 403;
    if (!response.ok || !response.body) return;
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; rest.length < MAX_EVENT_CHARS;) {
      const { value, done } = await reader.read();
      if (done) return;
      const blocks = (rest + value).split("\n\n");
      rest = blocks.pop() ?? "";
      blocks.forEach(add);
      redraw();
    }
  };

  // A browser has only six connections per host, so a hidden tab gives this one up.
  const connect = async () => {
    const connection = new Scope(scope);
    document.addEventListener("visibilitychange", () => connection.close(), { signal: connection.signal });
    // A broken stream is resumed like one that ended.
    await read(connection.signal).catch(() => {});
    connection.close();
    redraw();
    if (!feed.isRefused) scope.later(RETRY_MS, connect);
  };
  scope.later(0, connect);
  return feed;
}
