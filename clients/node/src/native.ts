// Runs native calls on the event loop. Native code never blocks.

import { createRequire } from "node:module";
import { setImmediate as nextTurn } from "node:timers/promises";

import * as errors from "./errors";
import { type Abortable, encode } from "./options";

export type Handle = { readonly native: unique symbol };
export type Outcome = [true, unknown] | [false, [errorClass: string, kind: string, message: string]];

interface Calls {
  start(id: number, target: Handle | null, operation: string, options: unknown): Outcome | null;
  poll(id: number): Outcome | null;
  cancel(id: number): void;
  woken(): number[];
}

/** Follows a call synchronously, because no promise settles during an exit. */
interface Observer {
  onStart(): void;
  /** Receives null for an aborted call. */
  onOutcome(outcome: Outcome | null): void;
}

const ERRORS: Record<string, typeof errors.LockgateError> = {
  outcome_unknown: errors.OutcomeUnknownError,
  lease_lost: errors.LeaseLostError,
  unavailable: errors.UnavailableError,
  not_found: errors.NotFoundError,
  refused: errors.RefusedError,
  invalid_argument: errors.InvalidArgumentError,
  closed: errors.ClosedError,
};
/** How long calls that complete at once may keep the event loop from timers, signals and I/O. */
const TURN_MS = 5;
const BLOCKING_POLL_MS = 1;
export const MAX_TIMER_MS = 2 ** 31 - 1;

const addon = loadAddon();
const pending = new Map<number, (outcome: Outcome | null) => void>();
/** The ids of the pending calls that do not keep the process alive. */
const background = new Set<number>();
/** Any other pending call keeps the process alive, and an idle client does not. */
const keepAlive = setInterval(() => {}, MAX_TIMER_MS).unref();
const calls = new addon.Calls(pollWoken);
let lastId = 0;
let turnEnds = 0;

function loadAddon(): { Calls: new (notify: () => void) => Calls } {
  try {
    return createRequire(__filename)("../lockgate.node");
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code !== "MODULE_NOT_FOUND") throw cause;
    throw new Error('cannot find the addon lockgate.node; in a bundler, mark "lockgate" as external', { cause });
  }
}

function pollWoken(): boolean {
  const woken = calls.woken();
  for (const id of woken) {
    const outcome = calls.poll(id);
    if (outcome) finish(id, outcome);
  }
  return woken.length > 0;
}

/** Runs the pending calls without the event loop. The deadline is a time of `performance.now()`. */
export function blockUntil(deadline: number, isDone: () => boolean): void {
  while (!isDone() && performance.now() < deadline) {
    if (!pollWoken()) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, BLOCKING_POLL_MS);
  }
}

function finish(id: number, outcome: Outcome | null): void {
  pending.get(id)?.(outcome);
  pending.delete(id);
  background.delete(id);
  if (pending.size === background.size) keepAlive.unref();
}

function unwrap<T>(outcome: Outcome): T {
  if (outcome[0]) return (outcome[1] ?? undefined) as T;
  const [errorClass, kind, message] = outcome[1];
  throw new (ERRORS[errorClass] ?? errors.LockgateError)(kind, message);
}

/** Runs an operation that never waits. */
export function callNow<T>(target: Handle | null, operation: string, options?: object): T {
  return unwrap(calls.start(0, target, operation, options && encode(options))!);
}

export async function call<T>(target: Handle, operation: string, options?: object, observer?: Observer): Promise<T> {
  const { signal }: Abortable = options ?? {};
  // A publish does not yield before it starts, because a later one could overtake it.
  if (operation === "next" && performance.now() > turnEnds) {
    await nextTurn();
    turnEnds = performance.now() + TURN_MS;
  }
  signal?.throwIfAborted();
  const id = ++lastId;
  const encoded = options && operation !== "next" ? encode(options) : null;
  const outcome = calls.start(id, target, operation, encoded);
  observer?.onStart();
  if (outcome) observer?.onOutcome(outcome);
  return unwrap(outcome ?? (await wait(id, signal, observer)));
}

/** Like `call`, but does not keep the process alive. */
export async function callInBackground<T>(target: Handle, operation: string): Promise<T> {
  const id = ++lastId;
  const outcome = calls.start(id, target, operation, null);
  if (outcome) return unwrap(outcome);
  background.add(id);
  return unwrap(await new Promise<Outcome>((resolve) => pending.set(id, (outcome) => resolve(outcome!))));
}

async function wait(id: number, signal?: AbortSignal, observer?: Observer): Promise<Outcome> {
  const abort = () => {
    calls.cancel(id);
    finish(id, null);
  };
  signal?.addEventListener("abort", abort);
  keepAlive.ref();
  const { promise, resolve } = Promise.withResolvers<Outcome | null>();
  pending.set(id, (outcome) => {
    observer?.onOutcome(outcome);
    resolve(outcome);
  });
  const outcome = await promise;
  signal?.removeEventListener("abort", abort);
  if (!outcome) throw signal?.reason;
  return outcome;
}
