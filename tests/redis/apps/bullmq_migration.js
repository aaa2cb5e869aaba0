// The BullMQ application of test_migrate.py. It prints "added N" and "ran N" for each job.
//   load:  adds jobs faster than it runs them, until its input ends
//   drain: runs the remaining jobs
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { Queue, Worker } from "bullmq";

const MAX_JOBS = 50_000;
const isLoad = process.argv[2] === "load";
const options = { connection: { url: process.env.REDIS_URL } };

async function run({ data }) {
  if (isLoad) await sleep(20);
  console.log("ran", String(data));
}

const queue = new Queue("jobs", options).on("error", assert.fail);
const worker = new Worker("jobs", run, { ...options, concurrency: isLoad ? 1 : 16 }).on("error", assert.fail);
if (isLoad) {
  process.stdin.resume();
  const kinds = [{}, { removeOnComplete: true }, { priority: 3 }, { delay: 5000 }];
  for (let number = 1; number <= MAX_JOBS && !process.stdin.readableEnded; number++) {
    await queue.add("job", number, kinds[number % kinds.length]);
    console.log("added", String(number));
    await sleep(5);
  }
} else {
  while (await queue.getJobCountByTypes("waiting", "prioritized", "delayed", "active")) await sleep(50);
}
await worker.close();
await queue.close();
