/** Emits a process warning at once. `process.emitWarning` waits for the next tick, which never comes during an exit. */
export function warn(message: string): void {
  process.emit("warning", Object.assign(new Error(message), { name: "LockgateWarning" }));
}
