import { Admin } from "./admin";
import { Cache } from "./cache";
import { logConnections } from "./connection-log";
import { call, callNow } from "./native";
import { type Abortable, type Data, invalid } from "./options";
import { publish } from "./outbox";
import { type ConsumeOptions, Reader, type ReadOptions } from "./reader";
import { type Handler, Worker, type WorkerOptions, type WorkerReport } from "./worker";

/** Options default to the CLI's variables, such as `LOCKGATE_SERVER` and `LOCKGATE_API_KEY_FILE`. */
export interface ClientOptions {
  /** Seeds as `host:port`. */
  server?: string | string[];
  apiKey?: string;
  /** Is reread when it changes. */
  apiKeyFile?: string;
  user?: string;
  password?: string;
  passwordFile?: string;
  /** Implied by the other TLS options. */
  tls?: boolean;
  /** The path of a PEM file, as are `tlsCert` and `tlsKey`. */
  tlsCa?: string;
  tlsCert?: string;
  tlsKey?: string;
  tlsServerName?: string;
  quic?: boolean;
  /** Streams are read from a broker with this `node.zone` where one has a replica. */
  zone?: string;
  clientId?: string;
  /** How long a call is retried. Default: 30 s. */
  timeoutMs?: number;
  /** Default: 2 s. */
  connectTimeoutMs?: number;
}

/** Each combination of these has its own producer, and order is kept within a producer. */
interface ProducerOptions {
  ack?: "quorum" | "leader";
  compression?: "none" | "gzip" | "snappy" | "lz4" | "zstd";
  lingerMs?: number;
  batchBytes?: number;
  bufferBytes?: number;
}

export interface PublishOptions extends ProducerOptions, Abortable {
  key?: Data | null;
  headers?: Record<string, Data | null>;
  partition?: number;
  /** A number is Unix time in milliseconds. */
  timestamp?: Date | number;
  /** Makes the publish safe to repeat. */
  dedupId?: Data;
  /** Queues only. */
  delayMs?: number;
  /** Queues only. */
  ttlMs?: number;
  /** From 0 to 255. A queue with `max_priority` delivers higher ones first. */
  priority?: number;
}

/** The position of a published record. For a duplicate, it is that of the first copy. */
export interface Receipt {
  partition: number;
  offset: number;
  duplicate: boolean;
}

/** A client connects on first use and reconnects automatically. Only a pending call keeps the process alive. */
export class Client extends Admin {
  constructor(options: ClientOptions | string = {}) {
    super(callNow(null, "", typeof options === "string" ? { server: options } : options));
    logConnections(callNow(this.handle, "connection_events")).catch((error) => process.emitWarning(error));
  }

  /** Connects now instead of on first use, to check the address and the credentials. */
  connect(options?: Abortable): Promise<void> {
    return call(this.handle, "connect", options);
  }

  /** Reconnects with a new API key or token. Readers, workers and publishes continue. */
  reauthenticate(apiKey: string): void {
    callNow(this.handle, "reauthenticate", { apiKey });
  }

  /** Publishes to a stream or a queue. Concurrent calls share batches, and keep their order per partition. */
  async publish(topic: string, value: Data | null, options?: PublishOptions): Promise<Receipt> {
    if (value === undefined) throw invalid("value must be bytes, a string or null");
    const record = { ...options, topic, value };
    const [partition, offset, duplicate] = await publish<[number, number, boolean]>(this.handle, record);
    return { partition, offset, duplicate };
  }

  /** Reads all records of a stream. */
  async read(topic: string, options: ReadOptions = {}): Promise<Reader> {
    return new Reader(await call(this.handle, "read", { ...options, topic, onEvent: undefined }), options);
  }

  /** Joins a consumer group. A record counts as consumed when the next one is requested. */
  async consume(topics: string | string[], options: ConsumeOptions): Promise<Reader> {
    const native = { ...options, topics: [topics].flat(), onEvent: undefined };
    return new Reader(await call(this.handle, "consume", native), options);
  }

  /** Joins a work group. */
  worker(topic: string, options?: WorkerOptions): Promise<Worker> {
    return Worker.open(this.handle, topic, options);
  }

  /** Calls the handler for each message until the signal, SIGTERM or SIGINT, then drains. */
  async work(topic: string, handler: Handler, options?: WorkerOptions): Promise<WorkerReport> {
    return (await this.worker(topic, options)).run(handler);
  }

  /** Returns a handle for a cache topic, without a request. */
  cache(topic: string): Cache {
    return new Cache(this.handle, topic);
  }

  /** Waits for draining workers and pending publishes, and disconnects. Close readers and other workers first. */
  async close(): Promise<void> {
    const drains = Worker.drains(this.handle);
    if (drains.length > 0) await Promise.allSettled(drains);
    return call(this.handle, "close");
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
