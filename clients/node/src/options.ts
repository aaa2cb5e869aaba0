// Options and their native encoding. The native module validates them.

import { InvalidArgumentError } from "./errors";

/** Strings are encoded as UTF-8. */
export type Data = Uint8Array | string;
export type Settings = Record<string, string | number | boolean>;

export interface Abortable {
  /** Rejects the call with the signal's reason. An aborted write may still be applied. */
  signal?: AbortSignal;
}

export function invalid(message: string): InvalidArgumentError {
  return new InvalidArgumentError("invalid_argument", message);
}

const DURATION = /^(delay|ttl|linger|extendFor|timeout|\w+Timeout)$/;
const MAX_NAMES = 256;
const names = new Map<string, string>();

function nativeName(name: string): string {
  let native = names.get(name);
  if (native === undefined) {
    if (DURATION.test(name)) throw invalid(`unknown option ${name}; use ${name}Ms`);
    native = name.replace(/Ms$/, "").replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    if (names.size < MAX_NAMES) names.set(name, native);
  }
  return native;
}

function entries(map: object): [unknown, unknown][] {
  return Symbol.iterator in map ? [...(map as Map<unknown, unknown>)] : Object.entries(map);
}

function nativeValue(name: string, value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (name === "headers" || name === "filter") return entries(value);
  if (name === "settings") return entries(value).map(([setting, text]) => [setting, String(text)]);
  if (name === "positions") return entries(value).map(([partition, offset]) => [Number(partition), offset]);
  if (name === "server") return String(value);
  return value instanceof Date && (name === "timestamp" || name === "since") ? value.getTime() : value;
}

export function encode(options: object): [string, unknown][] {
  const given = Object.entries(options).filter(([name, value]) => name !== "signal" && value !== undefined);
  return given.map(([name, value]) => [nativeName(name), nativeValue(name, value)]);
}
