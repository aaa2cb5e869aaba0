// Reports a client's lost and regained connections as process warnings.

import { callInBackground, type Handle } from "./native";

/** Ends with the client, and keeps neither it nor the process alive. */
export async function logConnections(events: Handle): Promise<void> {
  for (let event; (event = await callInBackground<[boolean, string] | undefined>(events, "next")); ) {
    const [isConnected, message] = event;
    process.emitWarning(message, "LockgateWarning", isConnected ? "LOCKGATE_RECONNECTED" : "LOCKGATE_DISCONNECTED");
  }
}
