import { call, type Handle } from "./native";
import { type Abortable, type Data } from "./options";
import { Stream } from "./stream";

export interface CacheEntry {
  value: Buffer;
  version: bigint;
  /** The remaining time to live. */
  ttlMs: number | null;
}

export interface CacheChange {
  /** `resync` has no key, and means that changes of the partition were missed. */
  kind: "put" | "delete" | "expire" | "evict" | "touch" | "resync";
  partition: number;
  key: Buffer;
  value: Buffer;
  version: bigint;
}

export interface PutOptions extends Abortable {
  /** Default: the topic's `ttl_ms`. */
  ttlMs?: number;
  ifAbsent?: boolean;
  ifVersion?: bigint;
}

type EntryFields = [Buffer, bigint, number | null] | null | undefined;
type ChangeFields = [CacheChange["kind"], number, Buffer, Buffer, bigint];

function entry(fields: EntryFields): CacheEntry | undefined {
  return fields ? { value: fields[0], version: fields[1], ttlMs: fields[2] } : undefined;
}

/** Iterates over a cache's changes, in order per partition. */
export class Watcher extends Stream<CacheChange> {
  async receive(options?: Abortable): Promise<CacheChange | undefined> {
    const fields = await call<ChangeFields | undefined>(this.handle, "next", options);
    if (!fields) return undefined;
    const [kind, partition, key, value, version] = fields;
    return { kind, partition, key, value, version };
  }

  close(): Promise<void> {
    return call(this.handle, "close");
  }
}

/** A cache topic. Operations are linearizable per key. */
export class Cache {
  readonly topic: string;
  readonly #client: Handle;

  /** @internal */
  constructor(client: Handle, topic: string) {
    this.#client = client;
    this.topic = topic;
  }

  async get(key: Data, options?: Abortable): Promise<CacheEntry | undefined> {
    return entry(await this.#call("get", { ...options, key }));
  }

  /** Returns the entries of several keys, in their order. It is not a snapshot across partitions. */
  async getMany(keys: Data[], options?: Abortable): Promise<(CacheEntry | undefined)[]> {
    return (await this.#call<EntryFields[]>("get_many", { ...options, keys })).map(entry);
  }

  /** Stores a value and returns its version. A failed condition is a RefusedError of the kind `version_mismatch`. */
  put(key: Data, value: Data, options?: PutOptions): Promise<bigint> {
    return this.#call("put", { ...options, key, value });
  }

  /** Deletes a key, and returns whether it existed. */
  delete(key: Data, options?: Abortable & { ifVersion?: bigint }): Promise<boolean> {
    return this.#call("delete", { ...options, key });
  }

  /** Sets or removes a key's time to live, and returns whether the key exists. */
  touch(key: Data, ttlMs: number | null, options?: Abortable): Promise<boolean> {
    return this.#call("touch", { ...options, key, ttlMs });
  }

  /** Adds to an integer and returns the sum. A missing key counts as 0, and is created with `ttlMs`. */
  incr(key: Data, by: number | bigint = 1, options?: Abortable & { ttlMs?: number }): Promise<bigint> {
    return this.#call("incr", { ...options, key, by });
  }

  /** Lists the keys with a prefix, in no particular order. */
  async *keys(prefix: Data = "", options?: Abortable): AsyncGenerator<Buffer, void> {
    for (let cursor: bigint | null = 0n; cursor !== null; ) {
      const page: [Buffer[], bigint | null] = await this.#call("keys", { ...options, prefix, cursor });
      yield* page[0];
      cursor = page[1];
    }
  }

  /** Reports every later change of the keys with a prefix. */
  async watch(prefix: Data = "", options?: Abortable): Promise<Watcher> {
    return new Watcher(await this.#call("watch", { ...options, prefix }), options?.signal);
  }

  #call<T>(action: string, options: object): Promise<T> {
    return call(this.#client, `cache.${action}`, { ...options, topic: this.topic });
  }
}
