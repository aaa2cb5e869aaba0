import { call, type Handle } from "./native";
import { type Abortable } from "./options";
import { ReceivedRecord, type RecordFields } from "./record";
import { Stream } from "./stream";

/** A change in a reader's state. */
export interface ReaderEvent {
  kind: GroupEventKind | "end" | "unavailable" | "recovered" | "other";
  partitions: [topic: string, partition: number][];
  detail: string;
}

type GroupEventKind = "assigned" | "revoked" | "lost" | "suspended" | "resumed" | "commit_needed" | "skipped";
type Item = ["record", string, RecordFields] | [ReaderEvent["kind"], ReaderEvent["partitions"], string];

interface StartOptions extends Abortable {
  /** Default: earliest. */
  start?: "earliest" | "latest";
  /** Starts at this time; a number is Unix time in milliseconds. */
  since?: Date | number;
  /** Starts this many records before the end of each partition. */
  last?: number;
  /** Ends at the current end, instead of waiting for more records. */
  stopAtEnd?: boolean;
  /** Patterns by header name, with `*` and `?`. */
  filter?: Record<string, string>;
  /** Is awaited before the next record, so it can commit. */
  onEvent?: (event: ReaderEvent) => unknown;
}

export interface ReadOptions extends StartOptions {
  /** Starts at this cursor, which `commit` advances. */
  cursor?: string;
  /** The next offset to read, by partition. */
  positions?: Record<number, number>;
  /** Default: all. */
  partitions?: number[];
}

export interface ConsumeOptions extends StartOptions {
  group: string;
  /** Default: true. */
  autoCommit?: boolean;
  /** Makes the member static. */
  memberId?: string;
  sessionTimeoutMs?: number;
  releaseTimeoutMs?: number;
  /** Continues at the earliest record if retention has deleted the group's position. */
  skipDeleted?: boolean;
}

/** Iterates over records, in order per partition. */
export class Reader extends Stream<ReceivedRecord> {
  readonly #onEvent: StartOptions["onEvent"];

  /** @internal */
  constructor(handle: Handle, { signal, onEvent }: StartOptions) {
    super(handle, signal);
    this.#onEvent = onEvent;
  }

  async receive(options?: Abortable): Promise<ReceivedRecord | undefined> {
    for (let item; (item = await call<Item | undefined>(this.handle, "next", options)); ) {
      if (item[0] === "record") return new ReceivedRecord(item[1], item[2]);
      await this.#onEvent?.({ kind: item[0], partitions: item[1], detail: item[2] });
    }
  }

  /** Durably commits every record returned so far, to the group or the cursor. */
  commit(options?: Abortable): Promise<void> {
    return call(this.handle, "commit", options);
  }

  /** Ends the reader. A group member with automatic commits first commits every record returned. */
  close(): Promise<void> {
    return call(this.handle, "close");
  }

  /** Like `close`, but does not commit the last record. */
  abort(): Promise<void> {
    return call(this.handle, "abort");
  }

  /** Aborts, because neither a disposal nor an iterator can tell whether the last record has failed. */
  override [Symbol.asyncDispose](): Promise<void> {
    return this.abort();
  }
}
