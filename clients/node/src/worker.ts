import { Message, type MessageFields } from "./message";
import { call, type Handle, MAX_TIMER_MS } from "./native";
import { type Abortable, invalid } from "./options";
import { onShutdown } from "./shutdown";
import { Stream } from "./stream";

const MAX_CONCURRENCY = 65_535;
const DEFAULT_GRACE_MS = 25_000;
const HEALTH_CHECK_MS = 2000;

/** Returning or resolving acknowledges the message. Throwing or rejecting retries it. */
export type Handler = (message: Message) => unknown;

export interface WorkerOptions {
  /** The work group, which is created if necessary. Default: `default`. */
  group?: string;
  /** The most handlers that run at once. Default: 1. */
  concurrency?: number;
  /** The most unsettled messages. Raise it for short jobs. Default: `concurrency`. */
  prefetch?: number;
  /** How long a message's lease is extended. Default: no limit. */
  extendForMs?: number;
  /** How long a drain waits for running handlers. Default: 25 s. */
  graceMs?: number;
  /** Starts the drain. With a signal, the worker leaves SIGTERM and SIGINT to the application. */
  signal?: AbortSignal;
  /** Receives a handler's error. By default, it is printed. */
  onError?: (error: unknown, message: Message) => void;
}

/** The outcomes of a worker's acknowledgements and other settles. */
export interface WorkerReport {
  settled: number;
  leaseLost: number;
  failed: number;
}

type Policy = Required<Pick<WorkerOptions, "concurrency" | "graceMs" | "onError">>;

/** The pending calls of `run`. */
const runs = new Map<Worker, Promise<WorkerReport>>();

function printError(error: unknown, { topic, partition, offset, attempt }: Message): void {
  console.error(`${topic}: partition ${partition} offset ${offset}, attempt ${attempt}: the handler failed:`, error);
}

/** A member of a work group. Call `run`, or iterate over its messages and settle each. */
export class Worker extends Stream<Message> {
  readonly topic: string;
  readonly #client: Handle;
  readonly #policy: Policy;
  readonly #stopped = new AbortController();
  #running = 0;
  #onChange?: () => void;
  #failure?: { error: unknown };
  #isUnavailable = false;

  private constructor(client: Handle, handle: Handle, topic: string, policy: Policy, signal?: AbortSignal) {
    super(handle, signal);
    this.topic = topic;
    this.#client = client;
    this.#policy = policy;
  }

  /** @internal */
  static async open(client: Handle, topic: string, options: WorkerOptions = {}): Promise<Worker> {
    const { concurrency = 1, prefetch = concurrency, graceMs = DEFAULT_GRACE_MS, onError, ...rest } = options;
    if (!Number.isInteger(concurrency) || concurrency < 1 || concurrency > MAX_CONCURRENCY) {
      throw invalid(`concurrency is ${concurrency}, it must be 1 to ${MAX_CONCURRENCY}`);
    }
    if (!(graceMs >= 0)) throw invalid(`graceMs is ${graceMs}, it must be 0 or more`);
    const policy = { concurrency, graceMs: Math.min(graceMs, MAX_TIMER_MS), onError: onError ?? printError };
    const handle = await call<Handle>(client, "worker", { ...rest, topic, prefetch });
    return new Worker(client, handle, topic, policy, options.signal);
  }

  /** @internal The runs of the client's workers that have been stopped. */
  static drains(client: Handle): Promise<WorkerReport>[] {
    const stopped = [...runs].filter(([worker]) => worker.#client === client && worker.#stopped.signal.aborted);
    return stopped.map(([, run]) => run);
  }

  async receive(options?: Abortable): Promise<Message | undefined> {
    const fields = await call<MessageFields | undefined>(this.handle, "next", options);
    return fields && new Message(this.topic, fields);
  }

  /** Makes `run` drain and resolve. */
  stop(): void {
    this.#stopped.abort();
    this.#onChange?.();
  }

  /** Waits for pending settles and unsubscribes. Unsettled messages are requeued. */
  async close(): Promise<WorkerReport> {
    const [settled, leaseLost, failed] = await call<number[]>(this.handle, "close");
    if (leaseLost + failed > 0) {
      const text = `${leaseLost + failed} settles were not confirmed; their messages may be redelivered`;
      process.emitWarning(`${this.topic}: ${text}`, "LockgateWarning");
    }
    return { settled, leaseLost, failed };
  }

  /** Calls the handler for each message until `stop`, the signal, SIGTERM or SIGINT, then drains and closes. */
  async run(handler: Handler): Promise<WorkerReport> {
    const run = this.#run(handler);
    runs.set(this, run);
    return run.finally(() => runs.delete(this));
  }

  async #run(handler: Handler): Promise<WorkerReport> {
    const stop = () => this.stop();
    const drain = async () => {
      stop();
      await runs.get(this);
    };
    if (this.signal?.aborted) stop();
    this.signal?.addEventListener("abort", stop);
    const removeListener = this.signal ? () => this.signal?.removeEventListener("abort", stop) : onShutdown(drain);
    const healthCheck = setInterval(() => this.#checkHealth().catch((error) => this.#fail(error)), HEALTH_CHECK_MS);
    await this.#dispatch(handler).catch((error) => this.#fail(error));
    clearInterval(healthCheck);
    const report = await this.#drain().finally(removeListener);
    if (this.#failure) throw this.#failure.error;
    return report;
  }

  async #dispatch(handler: Handler): Promise<void> {
    if (typeof handler !== "function") throw invalid("the handler must be a function");
    const { signal } = this.#stopped;
    for (let message; (message = await this.receiveUntil(signal)); ) {
      this.#serve(handler, message).catch((error) => this.#fail(error));
      while (this.#running >= this.#policy.concurrency && !signal.aborted) await this.#change();
    }
  }

  async #serve(handler: Handler, message: Message): Promise<void> {
    this.#running++;
    try {
      await handler(message);
      message.finish();
    } catch (error) {
      message.finish({ error });
      this.#policy.onError(error, message);
    } finally {
      this.#running--;
      this.#onChange?.();
    }
  }

  async #drain(): Promise<WorkerReport> {
    await call(this.handle, "stop");
    let isOverdue = false;
    const timer = setTimeout(() => {
      isOverdue = true;
      this.#onChange?.();
    }, this.#policy.graceMs);
    while (this.#running > 0 && !isOverdue) await this.#change();
    clearTimeout(timer);
    return this.close();
  }

  #change(): Promise<void> {
    return new Promise((resolve) => {
      this.#onChange = () => {
        this.#onChange = undefined;
        resolve();
      };
    });
  }

  #fail(error: unknown): void {
    this.#failure ??= { error };
    this.stop();
  }

  async #checkHealth(): Promise<void> {
    const problem = await call<string | undefined>(this.handle, "unavailable");
    if (problem && !this.#isUnavailable) process.emitWarning(`${this.topic}: ${problem}; retrying`, "LockgateWarning");
    this.#isUnavailable = Boolean(problem);
  }
}
