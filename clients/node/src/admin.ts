import { call, type Handle } from "./native";
import { type Abortable, type Settings } from "./options";

export type TopicKind = "stream" | "queue" | "cache";

export interface TopicOptions extends Abortable {
  /** Default: stream. */
  kind?: TopicKind;
  partitions?: number;
  replicas?: number;
  settings?: Settings;
  /** Leaves an existing topic as it is, instead of failing. */
  existOk?: boolean;
}

export interface TopicSummary {
  name: string;
  kind: TopicKind;
  partitions: number;
  replicas: number;
  /** The broker could not confirm its metadata with the controller. */
  mayBeStale?: boolean;
}

export interface PartitionDescription {
  partition: number;
  leader: number | null;
  earliest: number;
  highWatermark: number;
  /** Set if the partition is unavailable. Without a leader, the offsets are unknown and must be ignored. */
  error: string | null;
}

export interface TopicDescription extends Omit<TopicSummary, "partitions"> {
  settings: Record<string, string>;
  partitions: PartitionDescription[];
}

const COUNTS = ["ready", "delayed", "leased", "blocked", "dead", "acked", "deadLettered", "dropped"] as const;
/** A work group's messages over all partitions. `acked`, `deadLettered` and `dropped` are totals since its creation. */
export type QueueStats = Record<(typeof COUNTS)[number], number>;
type GroupOptions = Abortable & { group?: string };

function named<T>(names: readonly (keyof T)[], fields: unknown[]): T {
  return Object.fromEntries(names.map((name, at) => [name, fields[at]])) as T;
}

/** The client's methods for administering topics and queues. */
export abstract class Admin {
  /** @internal */
  protected readonly handle: Handle;

  /** @internal */
  constructor(handle: Handle) {
    this.handle = handle;
  }

  /** Returns whether the topic was created. */
  createTopic(topic: string, options?: TopicOptions): Promise<boolean> {
    return call(this.handle, "topic.create", { ...options, topic });
  }

  /** Deletes a topic and its data. */
  deleteTopic(topic: string, options?: Abortable): Promise<void> {
    return call(this.handle, "topic.delete", { ...options, topic });
  }

  /** Lists the topics by their full names. */
  async listTopics(options?: Abortable): Promise<TopicSummary[]> {
    const topics = await call<unknown[][]>(this.handle, "topic.list", options);
    return topics.map((fields) => named(["name", "kind", "partitions", "replicas", "mayBeStale"], fields));
  }

  async describeTopic(topic: string, options?: Abortable): Promise<TopicDescription> {
    type Fields = [string, TopicKind, number, [string, string][], unknown[][], boolean];
    const fields = await call<Fields>(this.handle, "topic.describe", { ...options, topic });
    const [name, kind, replicas, settings, rows, mayBeStale] = fields;
    const names = ["partition", "leader", "earliest", "highWatermark", "error"] as const;
    const partitions = rows.map((row) => named<PartitionDescription>(names, row));
    return { name, kind, replicas, settings: Object.fromEntries(settings), partitions, mayBeStale };
  }

  /** Changes settings. An empty string restores the default. */
  alterTopic(topic: string, settings: Settings, options?: Abortable): Promise<void> {
    return call(this.handle, "topic.alter", { ...options, topic, settings });
  }

  /** Raises the number of partitions to `total`. */
  addPartitions(topic: string, total: number, options?: Abortable): Promise<void> {
    return call(this.handle, "topic.expand", { ...options, topic, partitions: total });
  }

  async queueStats(topic: string, options?: GroupOptions): Promise<QueueStats> {
    return named<QueueStats>(COUNTS, await call(this.handle, "queue.stats", { ...options, topic }));
  }

  /** Removes a work group's unsettled messages, including leased ones, and returns their number. */
  purgeQueue(topic: string, options?: GroupOptions): Promise<number> {
    return call(this.handle, "queue.purge", { ...options, topic });
  }

  /** Removes a message, and returns whether it was unsettled. Its worker loses the lease. */
  cancelMessage(topic: string, partition: number, offset: number, options?: GroupOptions): Promise<boolean> {
    return call(this.handle, "queue.cancel", { ...options, topic, partition, offset });
  }
}
