// Tracks the pending publishes, so that each is stored or reported if the process exits without waiting for them.

import { blockUntil, call, type Handle, type Outcome } from "./native";
import { warn } from "./warning";

/** The longest delay of an exit. */
const EXIT_FLUSH_MS = 5000;
const UNCONFIRMED = "the process exited before the broker acknowledged them";

interface Publish {
  client: Handle;
  topic: string;
  outcome?: Outcome | null;
}

const publishes = new Set<Publish>();
let exitDeadline: number | undefined;

export async function publish<T>(client: Handle, record: { topic: string }): Promise<T> {
  const entry: Publish = { client, topic: record.topic };
  const result = call<T>(client, "publish", record, {
    onStart: () => publishes.add(entry),
    onOutcome: (outcome) => (entry.outcome = outcome),
  });
  // An `exit` listener of the application may run after this module's.
  if (exitDeadline !== undefined) flushAtExit();
  try {
    return await result;
  } finally {
    publishes.delete(entry);
  }
}

/** Blocks, because the event loop does not run again. */
export function flushAtExit(): void {
  exitDeadline ??= performance.now() + EXIT_FLUSH_MS;
  const entries = [...publishes];
  publishes.clear();
  // A flush ends the linger. Each publish has its own outcome.
  for (const client of new Set(entries.map((entry) => entry.client))) call(client, "flush").catch(() => {});
  let finished = 0;
  blockUntil(exitDeadline, () => {
    while (entries[finished]?.outcome !== undefined) finished++;
    return finished === entries.length;
  });
  report(entries);
}

function report(entries: Publish[]): void {
  const losses = new Map<string, { count: number; reason: string }>();
  for (const { topic, outcome } of entries) {
    if (outcome === null || outcome?.[0]) continue;
    losses.set(topic, { count: (losses.get(topic)?.count ?? 0) + 1, reason: outcome?.[1][2] ?? UNCONFIRMED });
  }
  for (const [topic, { count, reason }] of losses) warn(`${topic}: ${count} records may be lost: ${reason}`);
}

process.on("exit", flushAtExit);
