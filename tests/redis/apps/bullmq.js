// The BullMQ application of applications.py, which describes its input and output.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";

const JOBS = 200;
const options = { connection: { url: process.env.REDIS_URL } };
const report = (result) => console.log(JSON.stringify(result));
const open = (Kind, ...rest) => new Kind(...rest).on("error", assert.fail);
const sorted = (numbers) => numbers.toSorted((a, b) => a - b);

async function until(condition) {
  while (!(await condition())) await sleep(50);
}

const runs = [];
const handlers = {
  double: ({ data }) => 2 * data,
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
  flaky: ({ attemptsMade }) => attemptsMade || assert.fail("first attempt"),
  record: ({ data }) => (runs.push(data), { recorded: data }),
};
const [queue, events] = [open(Queue, "jobs", options), open(QueueEvents, "jobs", options)];
const flows = open(FlowProducer, options);
const worker = open(Worker, "jobs", async (job) => handlers[job.name](job), options);
await events.waitUntilReady();
const outcome = (job) => job.waitUntilFinished(events).catch((error) => error.message);

async function addFlow(delay) {
  const children = [1, 2, 3].map((data) => ({ name: "double", queueName: "jobs", data, opts: { delay } }));
  return (await flows.add({ name: "sum", queueName: "jobs", children })).job;
}

async function work() {
  report(await outcome(await queue.add("double", 21, { priority: 3 })));
  report(await outcome(await queue.add("flaky", {})));
  report(await outcome(await queue.add("flaky", {}, { attempts: 2, backoff: 50 })));
  report(await outcome(await addFlow(0)));
  const delayed = await queue.add("double", 4, { delay: 200 });
  report(await outcome(delayed));
  assert((await queue.getJob(delayed.id)).processedOn >= delayed.timestamp + 200);
}

// The default lock and check interval would take a minute to find a stalled job.
async function abandonJob() {
  const stalling = open(Queue, "stalling", options);
  const { id } = await stalling.add("abandoned", {});
  const crashing = open(Worker, "stalling", null, { ...options, lockDuration: 200 });
  assert.equal((await crashing.getNextJob("token")).id, id);
  await crashing.close(true);
  return async function recover() {
    const rescuer = open(Worker, "stalling", async () => "rescued", { ...options, stalledInterval: 200 });
    const [[stalled], [, result]] = await Promise.all([once(rescuer, "stalled"), once(rescuer, "completed")]);
    report([stalled === id, result, await stalling.getJobCounts()]);
  };
}

await work();
const recover = await abandonJob();
const [pending, announced, added] = [await addFlow(1000), [], []];
events.on("completed", ({ returnvalue }) => returnvalue.recorded && announced.push(returnvalue.recorded));
let fault;
for (let number = 1; number <= JOBS; number++) {
  // Jobs are added and run during the fault, and some after it.
  if (number === JOBS / 4) (report("fault"), (fault = once(process.stdin, "data")));
  if (number === JOBS - 20) await fault;
  added.push((await queue.add("record", number)).data);
}
await until(() => announced.length >= JOBS);
assert.deepEqual([sorted(runs), sorted(announced)], [added, added]);
report(await outcome(pending));
await recover();
await work();
report(await queue.getJobCounts());
await worker.close();
process.exit();
