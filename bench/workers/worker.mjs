// Fills a queue, then times one Node.js worker with an empty handler until the last acknowledgement is durable.
// Arguments: SYSTEM ADDRESS COUNT SIZE CONCURRENCY.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import { Client } from "lockgate";

const BATCH = 1000;
const [system, address] = process.argv.slice(2);
const [count, size, concurrency] = process.argv.slice(4).map(Number);
const body = "x".repeat(size);
let handled = 0;

async function fill(add) {
  for (let left = count; left > 0; left -= BATCH) await add(Array(Math.min(left, BATCH)).fill(body));
}

async function withLockgate() {
  const client = new Client(address);
  await client.createTopic("jobs", { kind: "queue" });
  await fill((bodies) => Promise.all(bodies.map((value) => client.publish("jobs", value))));
  const start = performance.now();
  const worker = await client.worker("jobs", { concurrency });
  const { settled } = await worker.run(async () => ++handled === count && worker.stop());
  assert.equal(settled, count);
  return [performance.now() - start, "Lockgate"];
}

async function withBullmq() {
  const connection = new Redis(`redis://${address}`, { maxRetriesPerRequest: null });
  const queue = new Queue("jobs", { connection, defaultJobOptions: { removeOnComplete: true } });
  await fill((bodies) => queue.addBulk(bodies.map((data) => ({ name: "job", data }))));
  const [, redis] = /redis_version:(\S+)/.exec(await connection.info());
  const { version } = JSON.parse(readFileSync(new URL("node_modules/bullmq/package.json", import.meta.url)));
  const start = performance.now();
  const worker = new Worker("jobs", async () => {}, { connection, concurrency });
  await new Promise((done, fail) => worker.on("completed", () => ++handled === count && done()).on("error", fail));
  return [performance.now() - start, `BullMQ ${version} on Redis ${redis}`];
}

const [ms, name] = await (system === "lockgate" ? withLockgate() : withBullmq());
process.stdout.write(JSON.stringify({ name, per_second: (count / ms) * 1000 }), () => process.exit());
