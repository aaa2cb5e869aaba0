import { inspect } from "node:util";

import { LeaseLostError } from "./errors";
import { call, callNow, type Handle } from "./native";
import { ReceivedRecord, type RecordFields } from "./record";

export type MessageFields = [Handle, RecordFields, number, boolean, bigint | null];

function errorText(error: unknown): string {
  return typeof error === "string" || error instanceof Error ? String(error) : inspect(error);
}

/** A leased record. Its lease is extended until it is settled. */
export class Message extends ReceivedRecord {
  /** The number of earlier failures plus one. */
  readonly attempt: number;
  /** Whether the message may have been delivered before. */
  readonly redelivered: boolean;
  /** Grows with every delivery. Null until every broker supports it. */
  readonly fencing: bigint | null;
  readonly #handle: Handle;
  #signal?: AbortSignal;

  /** @internal */
  constructor(topic: string, fields: MessageFields) {
    super(topic, fields[1]);
    [this.#handle, , this.attempt, this.redelivered, this.fencing] = fields;
  }

  /** Whether another worker may have the message. Unlike `signal`, it changes while the event loop is blocked. */
  get leaseLost(): boolean {
    return callNow(this.#handle, "is_lost");
  }

  /** Aborts with a LeaseLostError when the lease is lost. */
  get signal(): AbortSignal {
    if (!this.#signal) {
      const controller = new AbortController();
      const abort = () => controller.abort(new LeaseLostError("lease_lost", "the lease was lost"));
      if (this.leaseLost) abort();
      else call(this.#handle, "lost").then((isLost) => isLost && abort(), abort);
      this.#signal = controller.signal;
    }
    return this.#signal;
  }

  /** Marks the message as done, and resolves when that is durable. */
  ack(): Promise<void> {
    return call(this.#handle, "ack");
  }

  /** Makes the message ready again, without counting a failure. */
  requeue(): Promise<void> {
    return call(this.#handle, "requeue");
  }

  /** Counts a failure, and redelivers the message after `delayMs` or the group's backoff. */
  retry(error: unknown = "", options?: { delayMs?: number }): Promise<void> {
    return call(this.#handle, "retry", { ...options, error: errorText(error) });
  }

  /** Dead-letters the message without further attempts. */
  fail(error: unknown = ""): Promise<void> {
    return call(this.#handle, "fail", { error: errorText(error) });
  }

  /** @internal Settles the message unless its handler has, without waiting. */
  finish(failure?: { error: unknown }): void {
    if (failure) callNow(this.#handle, "background.retry", { error: errorText(failure.error) });
    else callNow(this.#handle, "background.ack");
  }
}
