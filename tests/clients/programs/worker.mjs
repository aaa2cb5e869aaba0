// The worker of test_workers.py. Arguments: the queue, and the grace in seconds.

import { existsSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

import { Client } from "lockgate";

async function handle(message) {
  console.log("started", message.offset);
  const [action, argument] = message.text().split(" ");
  if (action === "raise") throw new Error(argument);
  if (action === "block") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, argument * 1000);
  if (action === "fail") await message.fail("hopeless");
  while (action === "await" && !existsSync(argument)) await setTimeout(20, null, { signal: message.signal });
}

const [queue, grace] = process.argv.slice(2);
const client = new Client();
await client.work(queue, handle, { concurrency: 2, prefetch: 4, graceMs: grace * 1000 });
await client.close();
