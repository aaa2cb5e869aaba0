// Runs a worker beside a web server. Arguments: what the application does on SIGTERM, and the queue.

import { existsSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout } from "node:timers/promises";

import { Client } from "lockgate";

const [scenario, queue] = process.argv.slice(2);
const client = new Client();
const server = createServer().listen(0, "127.0.0.1");

async function exists(file) {
  while (!existsSync(file)) await setTimeout(20);
}

if (scenario === "close") {
  process.on("SIGTERM", () => {
    client.close().then(() => process.exit());
    console.log("stopping");
  });
}
if (scenario === "passive") {
  // Behaves like the `signal-exit` package, which acts only as the last listener.
  globalThis[Symbol.for("signal-exit emitter")] = { count: 1 };
  process.on("SIGTERM", () => process.listenerCount("SIGTERM") === 1 && process.exit(143));
}
if (scenario === "linger") process.once("SIGTERM", () => exists("end").then(() => server.close()));

await client.work(queue, () => {
  console.log("started");
  return exists(scenario === "linger" ? "." : "go");
}, { prefetch: 2 });
console.log("drained");
