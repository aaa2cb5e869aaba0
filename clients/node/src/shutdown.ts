// Shares one listener per signal among the running workers. A listener disables the signal's default action, which is
// to end the process, so this module takes that action after the drain unless the application handles the signal.

import { constants } from "node:os";

import { flushAtExit } from "./outbox";
import { warn } from "./warning";

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** How long the code after `work` has to end the process. With the default grace, that makes Kubernetes's 30 s. */
const CLEANUP_MS = 5000;
/** Each stops a worker, and resolves when it has drained. */
const drains = new Set<() => Promise<unknown>>();

/** Many libraries load `signal-exit`, whose listeners ignore a signal while there is any other listener. */
function passiveListeners(): number {
  const version3 = Reflect.get(process, "__signal_exit_emitter__");
  const version4 = Reflect.get(globalThis, Symbol.for("signal-exit emitter"));
  return (version3?.count ?? 0) + (version4?.count ?? 0);
}

async function notify(signal: NodeJS.Signals): Promise<void> {
  const isHandled = process.listenerCount(signal) - passiveListeners() > 1;
  const started = [...drains];
  // Without the listeners, a second signal ends the process. The passive ones must still see them during this one.
  process.nextTick(() => started.forEach(remove));
  await Promise.allSettled(started.map((drain) => drain()));
  if (!isHandled) setTimeout(terminate, CLEANUP_MS, signal).unref();
}

function terminate(signal: NodeJS.Signals): void {
  warn(`ending the process ${CLEANUP_MS} ms after its workers drained; listen for ${signal} to end it yourself`);
  flushAtExit();
  drains.forEach(remove);
  // The first process of a container is exempt from default actions.
  if (process.pid === 1) process.exit(128 + constants.signals[signal]);
  process.kill(process.pid, signal);
}

function remove(drain: () => Promise<unknown>): void {
  drains.delete(drain);
  if (drains.size === 0) SIGNALS.forEach((signal) => process.off(signal, notify));
}

/** Returns a function that removes the callback. */
export function onShutdown(drain: () => Promise<unknown>): () => void {
  // The listener goes first, so that it counts the application's `once` listeners before they are removed.
  if (drains.size === 0) SIGNALS.forEach((signal) => process.prependListener(signal, notify));
  drains.add(drain);
  return () => remove(drain);
}
