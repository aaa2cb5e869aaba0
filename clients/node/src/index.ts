export { Client } from "./client";
export * from "./errors";

export type {
  PartitionDescription,
  QueueStats,
  TopicDescription,
  TopicKind,
  TopicOptions,
  TopicSummary,
} from "./admin";
export type { Cache, CacheChange, CacheEntry, PutOptions, Watcher } from "./cache";
export type { ClientOptions, PublishOptions, Receipt } from "./client";
export type { Message } from "./message";
export type { Abortable, Data, Settings } from "./options";
export type { ConsumeOptions, Reader, ReaderEvent, ReadOptions } from "./reader";
export type { ReceivedRecord } from "./record";
export type { Handler, Worker, WorkerOptions, WorkerReport } from "./worker";
