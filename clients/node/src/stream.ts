import { type Handle } from "./native";
import { type Abortable } from "./options";

/** A reader, worker or watcher. Leaving its `for await` loop ends it. */
export abstract class Stream<T> implements AsyncIterable<T> {
  /** @internal */
  protected readonly handle: Handle;
  /** @internal */
  protected readonly signal?: AbortSignal;

  /** @internal */
  constructor(handle: Handle, signal?: AbortSignal) {
    this.handle = handle;
    this.signal = signal;
  }

  /** Resolves to the next item, or to undefined at the end. An abort loses nothing. */
  abstract receive(options?: Abortable): Promise<T | undefined>;

  /** Also ends an iteration that is waiting. */
  abstract close(): Promise<unknown>;

  /** The signal that the stream was opened with ends the iteration without an error. */
  async *[Symbol.asyncIterator](): AsyncGenerator<T, void> {
    let isComplete = false;
    try {
      for (let item; (item = await this.receiveUntil(this.signal)); ) yield item;
      isComplete = true;
    } finally {
      await (isComplete ? this.close() : this[Symbol.asyncDispose]());
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  /** @internal */
  protected async receiveUntil(signal?: AbortSignal): Promise<T | undefined> {
    try {
      return await this.receive(signal && { signal });
    } catch (error) {
      if (!signal?.aborted || error !== signal.reason) throw error;
    }
  }
}
