// Shares one listener per signal among the running workers.

const SIGNALS = ["SIGTERM", "SIGINT"];
const callbacks = new Set<() => void>();

function notify(): void {
  // Without the listeners, a second signal ends the process.
  for (const callback of [...callbacks]) {
    remove(callback);
    callback();
  }
}

function remove(callback: () => void): void {
  callbacks.delete(callback);
  if (callbacks.size === 0) SIGNALS.forEach((signal) => process.off(signal, notify));
}

/** Returns a function that removes the callback. */
export function onShutdown(callback: () => void): () => void {
  if (callbacks.size === 0) SIGNALS.forEach((signal) => process.on(signal, notify));
  callbacks.add(callback);
  return () => remove(callback);
}
