// Starts brokers and clients on loopback. They end, and their data is deleted, when this process does.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

if (!process.env.LOCKGATE_BINARY) throw new Error("set LOCKGATE_BINARY to a lockgate binary");
const binary = resolve(process.env.LOCKGATE_BINARY);
const inherited = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("LOCKGATE_")));
const children = new Set();

export const TIMEOUT_MS = 30_000;
export const directory = mkdtempSync(join(tmpdir(), "lockgate-dashboard-"));

export function stopAll() {
  children.forEach((child) => child.kill("SIGKILL"));
}

process.on("exit", () => {
  stopAll();
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/** Resolves to the first truthy result of a check. */
export async function until(what, check, timeoutMs = TIMEOUT_MS) {
  for (const deadline = Date.now() + timeoutMs; Date.now() < deadline; await sleep(50)) {
    const result = await check();
    if (result) return result;
  }
  throw new Error(`timed out waiting for ${what}`);
}

/** Starts a command in the background. */
export function launch(args, env = {}, stdio = "ignore") {
  const child = spawn(binary, args, { cwd: directory, env: { ...inherited, ...env }, stdio });
  children.add(child);
  child.on("exit", () => children.delete(child));
  return child;
}

/** Runs a command, and resolves to its output. */
export async function run(args, env = {}) {
  const options = { cwd: directory, env: { ...inherited, ...env }, timeout: 2 * TIMEOUT_MS, killSignal: "SIGKILL" };
  return (await promisify(execFile)(binary, args, options)).stdout;
}

/** The API path of a topic or a consumer group. */
export function pathOf(name, kind = "topics") {
  const [tenant, namespace, own] = ["default", "default", ...name.split("/")].slice(-3);
  return `tenants/${tenant}/namespaces/${namespace}/${kind}/${own}`;
}

class Server {
  constructor(child, client, url, key) {
    Object.assign(this, { child, client, url, key, env: { LOCKGATE_SERVER: client, LOCKGATE_API_KEY: key } });
  }

  /** Calls the API as the administrator. */
  async api(method, path, body) {
    const response = await fetch(`${this.url}/v1/${path}`, {
      method,
      headers: { authorization: `Bearer ${this.key}`, "content-type": "application/json" },
      body: body && JSON.stringify(body),
      signal: AbortSignal.timeout(2 * TIMEOUT_MS),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
    return text && JSON.parse(text);
  }

  createTopic(name, options) {
    const parts = pathOf(name).split("/");
    return this.api("POST", parts.slice(0, -1).join("/"), { name: parts.at(-1), ...options });
  }

  publish(name, records) {
    return this.api("POST", `${pathOf(name)}/records`, { records });
  }

  /** Writes entries to a cache. */
  put(name, entries) {
    return Promise.all(entries.map((entry) => this.api("PUT", `${pathOf(name)}/cache/entry`, entry)));
  }

  /** Rejects the first messages of a queue, and waits until they are dead letters. */
  async reject(name, count) {
    await run(["queue", "take", name, "--max", String(count), "--settle", "fail"], this.env);
    await until(
      "the dead letters",
      async () => (await this.api("GET", `${pathOf(name)}/dead-letters`)).items.length >= count,
    );
  }

  async stop() {
    if (this.child.kill("SIGKILL")) await once(this.child, "exit");
  }
}

/** Starts a broker. It is in development mode until it has a user or a key. */
export async function startServer(args = [], env = {}) {
  const data = mkdtempSync(join(directory, "node-"));
  const child = launch(
    ["server", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--data-dir", data, ...args],
    { LOCKGATE_SHARDS_COUNT: "1", LOCKGATE_JOURNAL_FILE_BYTES: "8MiB", ...env },
    ["ignore", "pipe", "pipe"],
  );
  let [output, log] = ["", ""];
  child.stdout.on("data", (text) => (output += text));
  child.stderr.on("data", (text) => (log = (log + text).slice(-4000)));
  const [, client, url] = await until("the server to be ready", () => {
    if (child.exitCode !== null) throw new Error(`the server exited: ${log}`);
    return /is ready: clients (\S+), admin (\S+),/.exec(output);
  });
  return new Server(child, client, url, readFileSync(join(data, "admin-key"), "utf8").trim());
}

async function freeAddresses(count) {
  // No other process binds this loopback address or connects from it, so a port that is found free stays free.
  const host = `127.${128 + (process.pid >> 16)}.${(process.pid >> 8) & 255}.${process.pid & 255}`;
  const listeners = Array.from({ length: count }, () => createServer().listen(0, host));
  await Promise.all(listeners.map((listener) => once(listener, "listening")));
  const addresses = listeners.map((listener) => `${host}:${listener.address().port}`);
  await Promise.all(listeners.map((listener) => once(listener.close(), "close")));
  return addresses;
}

/** Starts a broker for each `public` or `private` in the list. */
export async function startCluster(visibilities) {
  await run(["cluster", "secret", "--file", "secret"]);
  const peers = await freeAddresses(visibilities.length);
  return Promise.all(
    visibilities.map((visibility, at) =>
      startServer(
        [
          "--node-id",
          String(at + 1),
          "--visibility",
          visibility,
          "--cluster-secret-file",
          "secret",
          "--join",
          peers.join(","),
          "--peer-listen",
          peers[at],
        ],
        { LOCKGATE_NODE_ZONE: `rack-${at + 1}` },
      ),
    ),
  );
}
