export type RecordFields = [number, number, number, Buffer | null, Buffer | null, [string, Buffer | null][]];

/** A record from a stream or a queue. */
export class ReceivedRecord {
  readonly topic: string;
  readonly partition: number;
  readonly offset: number;
  /** Unix time. */
  readonly timestampMs: number;
  readonly key: Buffer | null;
  /** Null is distinct from empty. */
  readonly value: Buffer | null;
  /** Of headers with the same name, the last is kept. */
  readonly headers: Record<string, Buffer | null>;

  /** @internal */
  constructor(topic: string, fields: RecordFields) {
    this.topic = topic;
    [this.partition, this.offset, this.timestampMs, this.key, this.value] = fields;
    this.headers = Object.fromEntries(fields[5]);
  }

  /** The value as UTF-8. A null value is empty. */
  text(): string {
    return this.value?.toString() ?? "";
  }

  /** The value as JSON. The type is not checked. */
  json<T = unknown>(): T {
    return JSON.parse(this.text());
  }
}
