// The Node.js API. test_node.py runs this against a broker.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createRequire } from "node:module";
import test from "node:test";
import { Worker } from "node:worker_threads";

import { Client, ClosedError, LeaseLostError, NotFoundError } from "lockgate";

// It is never closed, and must not keep the process alive.
const client = new Client();
let topics = 0;

async function create(kind, options) {
  const name = `node-${++topics}`;
  await client.createTopic(name, { kind, ...options });
  return name;
}

async function collect(iterable, convert = (record) => record.text()) {
  const items = [];
  for await (const item of await iterable) items.push(convert(item));
  return items;
}

test("records keep their fields", async () => {
  const [topic, timestamp] = [await create("stream"), new Date()];
  const value = new Uint8Array([9, 0, 255, 9]).subarray(1, 3);
  const receipt = await client.publish(topic, value, { key: "ключ\0", headers: { aB: "1", b: null }, timestamp });
  assert.deepEqual(receipt, { partition: 0, offset: 0, duplicate: false });
  await client.publish(topic, null, { key: new Uint8Array(), compression: "lz4" });
  const [first, second] = await collect(client.read(topic, { stopAtEnd: true }), (record) => record);
  assert.deepEqual([[...first.value], String(first.key), first.timestampMs], [[0, 255], "ключ\0", Number(timestamp)]);
  assert.deepEqual(first.headers, { aB: Buffer.from("1"), b: null });
  assert.deepEqual([second.key, second.value], [Buffer.alloc(0), null]);
});

test("publishes keep their order, and a close waits for them", async () => {
  const [topic, other, values] = [await create("stream"), new Client(), Array.from(Array(500).keys(), String)];
  await Promise.all([...values.map((value) => other.publish(topic, value, { bufferBytes: 2000 })), other.close()]);
  assert.deepEqual(await collect(client.read(topic, { stopAtEnd: true, positions: { 0: 1 } })), values.slice(1));
  await assert.rejects(other.publish(topic, "late"), ClosedError);
});

test("a group does not commit a record that threw", async () => {
  const [group, events] = [await create("stream"), []];
  for (const value of ["1", "two", "3"]) await client.publish(group, value);
  const reader = client.consume(group, { group, onEvent: (event) => events.push(event) });
  await assert.rejects(collect(reader, (record) => record.json()), SyntaxError);
  assert.deepEqual(events[0], { kind: "assigned", partitions: [[group, 0]], detail: "" });
  assert.deepEqual(await collect(client.consume([group], { group, stopAtEnd: true })), ["two", "3"]);
  assert.deepEqual(await collect(client.consume([group], { group, stopAtEnd: true })), []);
});

test("a signal rejects a call, ends a loop and drains a worker", async () => {
  const [topic, reading, working] = [await create("stream"), new AbortController(), new AbortController()];
  const reader = await client.read(topic, { signal: reading.signal });
  await assert.rejects(reader.receive({ signal: AbortSignal.timeout(10) }), { name: "TimeoutError" });
  await assert.rejects(client.publish(topic, "never", { signal: AbortSignal.abort() }), { name: "AbortError" });
  await client.publish(topic, "kept");
  assert.deepEqual(await collect(reader, (record) => reading.abort() ?? record.text()), ["kept"]);
  const report = await client.work(topic, () => working.abort(), { signal: working.signal });
  assert.deepEqual(report, { settled: 1, leaseLost: 0, failed: 0 });
});

test("a lease ends after extendForMs", async () => {
  const queue = await create("queue", { settings: { lease_ms: 1000, retry_backoff_ms: 1 } });
  await client.publish(queue, "slow");
  const worker = await client.worker(queue, { extendForMs: 0 });
  const [first, second] = [await worker.receive(), await worker.receive()];
  assert.ok(first.leaseLost && first.signal.reason instanceof LeaseLostError && second.fencing > first.fencing);
  await assert.rejects(first.retry("late", { delayMs: 1 }), LeaseLostError);
  await worker.close();
});

test("caches", async () => {
  const cache = client.cache(await create("cache", { partitions: 2 }));
  const watcher = await cache.watch("a");
  const version = await cache.put("a", "1", { ttlMs: 600_000, ifAbsent: true });
  assert.equal((await watcher.receive()).version, version);
  assert.deepEqual(await Promise.all([collect(watcher), watcher.close()]), [[], undefined]);
  await assert.rejects(cache.delete("a", { ifVersion: version + 1n }), { kind: "version_mismatch" });
  assert.equal(await cache.incr("n", -(2n ** 62n) - 1n), -(2n ** 62n) - 1n);
  assert.equal(await cache.incr("zero", 0), 0n);
  assert.ok(await cache.touch("a", null));
  assert.deepEqual((await cache.getMany(["b", "a"])).map((entry) => entry?.ttlMs), [undefined, null]);
  assert.deepEqual((await collect(cache.keys(), String)).sort(), ["a", "n", "zero"]);
});

test("administration", async () => {
  const queue = await create("queue");
  await client.alterTopic(queue, { max_attempts: 3 });
  await client.addPartitions(queue, 2);
  const { name, settings, partitions, mayBeStale } = await client.describeTopic(queue);
  assert.deepEqual([mayBeStale, (await client.listTopics())[0].mayBeStale], [false, false]);
  assert.deepEqual([settings.max_attempts, partitions[1].highWatermark], ["3", 0]);
  assert.equal((await client.listTopics()).find((topic) => topic.name === name).kind, "queue");
  const { partition, offset } = await client.publish(queue, "later", { delayMs: 600_000 });
  assert.ok(await client.cancelMessage(queue, partition, offset));
  assert.deepEqual([await client.purgeQueue(queue), (await client.queueStats(queue)).dropped], [0, 1]);
  await client.deleteTopic(queue);
  await assert.rejects(client.describeTopic(queue), NotFoundError);
});

test("invalid arguments are named", async () => {
  const [topic, cycle] = [await create("queue"), []];
  cycle.push(cycle);
  const rejects = (promise, message) => assert.rejects(promise, { name: "InvalidArgumentError", message });
  for (const value of [{}, 1, cycle, new Float64Array(1), undefined]) {
    await rejects(client.publish(topic, value), /value must be/);
  }
  await rejects(client.publish(topic, "v", { delay: 5 }), /use delayMs/);
  await rejects(client.publish(topic, "v", { partition: 0.5 }), /partition must be an integer/);
  await rejects(client.work(topic, { concurrency: 2 }), /must be a function/);
  assert.throws(() => new Client({ host: "a" }), /unknown option host/);
});

test("a thread can be terminated during a call", async () => {
  const [topic, path] = [await create("stream"), createRequire(import.meta.url).resolve("lockgate")];
  const source = `new (require(${JSON.stringify(path)}).Client)().read("${topic}").then((reader) => {
    reader.receive();
    require("node:worker_threads").parentPort.postMessage("reading");
  })`;
  const thread = new Worker(source, { eval: true });
  await once(thread, "message");
  await Promise.all([client.publish(topic, "during"), thread.terminate()]);
  await client.publish(topic, "after");
});

test("a configuration loader can set the variables", async (context) => {
  process.env.LOCKGATE_API_KEY_FILE = "/missing";
  context.after(() => delete process.env.LOCKGATE_API_KEY_FILE);
  await assert.rejects(new Client().connect(), /cannot read \/missing/);
});
