// Starts brokers and clients on loopback. They end, and their data is deleted, when this process does.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

if (!process.env.LOCKGATE_BINARY) throw new Error("set LOCKGATE_BINARY to a lockgate binary");
const binary = resolve(process.env.LOCKGATE_BINARY);
const inherited = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("LOCKGATE_")));
const clients = new Set();
/** The running instances of brokers.py. */
const launchers = [];
const SETTINGS = { shards_count: 1, journal_file_bytes: "8MiB", metrics_sample_interval: "250ms", test_hooks: "on" };

function timeoutFactor() {
  const text = process.env.LOCKGATE_TEST_TIMEOUT_FACTOR || "1";
  const factor = Number(text);
  if (Number.isFinite(factor) && factor > 0) return factor;
  throw new Error(`LOCKGATE_TEST_TIMEOUT_FACTOR is "${text}"; expected a positive number`);
}

/** Every timeout of the suite derives from this one. */
export const TIMEOUT_MS = Math.ceil(30_000 * timeoutFactor());
export const directory = mkdtempSync(join(tmpdir(), "lockgate-dashboard-"));

const killClients = () => clients.forEach((client) => client.kill("SIGKILL"));

/** Kills all clients and brokers. Fails if a broker has panicked. */
export async function stopAll() {
  killClients();
  await Promise.all(launchers.splice(0).map((launcher) => launcher.close()));
}

process.on("exit", () => {
  killClients();
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/** Resolves to the first truthy result of a check. */
export async function until(what, check) {
  for (const deadline = Date.now() + TIMEOUT_MS; Date.now() < deadline; await sleep(50)) {
    const result = await check();
    if (result) return result;
  }
  throw new Error(`timed out waiting for ${what}`);
}

/** Starts a command in the background. */
export function launch(args, env = {}) {
  const child = spawn(binary, args, { cwd: directory, env: { ...inherited, ...env }, stdio: "ignore" });
  clients.add(child);
  child.on("exit", () => clients.delete(child));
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
  constructor({ client, url, key }, stop, barrier) {
    Object.assign(this, { client, url, key, stop, barrier, env: { LOCKGATE_SERVER: client, LOCKGATE_API_KEY: key } });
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
    await run(["queue", "take", name, "--max", String(count), "--settle", "fail", "--error", "no such user"], this.env);
    await until(
      "the dead letters",
      async () => (await this.api("GET", `${pathOf(name)}/dead-letters`)).items.length >= count,
    );
  }
}

/** Starts brokers through brokers.py, which describes the protocol. */
async function startBrokers(nodes) {
  const [script, shared] = ["brokers.py", "../../shared"].map((path) => fileURLToPath(new URL(path, import.meta.url)));
  const child = spawn("python3", ["-B", script, String(TIMEOUT_MS / 1000), JSON.stringify(nodes)], {
    env: { ...process.env, LOCKGATE_BINARY: binary, PYTHONPATH: shared },
  });
  let errors = "";
  child.stderr.on("data", (text) => (errors += text));
  const closed = once(child, "close");
  const close = async () => {
    child.stdin.end();
    const [status] = await closed;
    if (status !== 0) throw new Error(`the launcher failed: ${errors}`);
  };
  launchers.push({ close });

  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  const response = async () => {
    const { done, value } = await lines.next();
    if (done) await close();
    return JSON.parse(value);
  };
  const request = async (what) => {
    child.stdin.write(`${JSON.stringify(what)}\n`);
    await response();
  };
  const barrier = () => request("barrier");
  return (await response()).map((broker, index) => new Server(broker, () => request(index), barrier));
}

/** Starts a broker. It is in development mode until it has a user or a key. */
export const startServer = async (settings = SETTINGS) => (await startBrokers([{ arguments: [], settings }]))[0];

/** Starts a broker for each `public` or `private` in the list. */
export const startCluster = (visibilities, settings = {}) =>
  startBrokers(
    visibilities.map((visibility, at) => ({
      arguments: ["--visibility", visibility],
      settings: { ...SETTINGS, ...settings, node_zone: `rack-${at + 1}` },
    })),
  );
