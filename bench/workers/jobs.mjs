// Adds BullMQ jobs one by one while a worker with an empty handler runs them, and reports the completions per second.
// Arguments: ADDRESS SECONDS CONCURRENCY.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { Queue, Worker } from "bullmq";

const WARMUP_MS = 2000;
const [seconds, concurrency] = process.argv.slice(3).map(Number);
const connection = { url: `redis://${process.argv[2]}` };
const queue = new Queue("jobs", { connection, defaultJobOptions: { removeOnComplete: true } });
const add = () => queue.add("job", "x".repeat(100));
let completed = 0;

// Each completion adds a job, so the backlog is the same on every server.
await Promise.all(Array.from({ length: 4 * concurrency }, add));
new Worker("jobs", async () => {}, { connection, concurrency }).on("error", assert.fail).on("completed", () => {
  completed++;
  add();
});
await sleep(WARMUP_MS);
const [before, start] = [completed, performance.now()];
await sleep(seconds * 1000);
const rate = ((completed - before) / (performance.now() - start)) * 1000;
process.stdout.write(JSON.stringify({ rate, completed }), () => process.exit());
