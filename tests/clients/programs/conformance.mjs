// Drives the Node.js client for test_conformance.py, which describes the commands.

import { once } from "node:events";
import { existsSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";

import { Client, NotAppliedError, OutcomeUnknownError } from "lockgate";

const client = new Client({ timeoutMs: process.argv[2] && Number(process.argv[2]) });
const describe = (text) => (/[^x]/.test(text) ? text : `${text.length} bytes`);

async function handle(message) {
  if (message.text() === "gate") {
    console.log("gate started");
    while (!existsSync("go")) await setTimeout(20);
  }
  if (message.text() === "hold") {
    const lost = once(message.signal, "abort");
    console.log("hold started");
    await lost;
    console.log("hold lost");
  } else if (message.text().endsWith("7") && message.attempt === 1) {
    throw new Error("unlucky");
  } else {
    console.log("work", describe(message.text()));
  }
}

const commands = {
  async publish(topic, ...values) {
    await Promise.all(values.map((value) => client.publish(topic, value, { key: value[0] })));
    console.log("publish ok");
  },
  async read(topic) {
    for await (const record of await client.read(topic)) console.log("read", record.text());
  },
  async consume(topic) {
    for await (const record of await client.consume(topic, { group: topic })) console.log("consume", record.text());
  },
  async fill(topic, size) {
    await client.publish(topic, "x".repeat(size), { key: "x" });
    console.log("fill ok");
  },
  async store(topic, size) {
    await client.cache(topic).put("x", "x".repeat(size));
    console.log("store", describe((await client.cache(topic).get("x")).value.toString()));
  },
  async reauthenticate(token) {
    client.reauthenticate(token);
    console.log("reauthenticate ok");
  },
  work: (topic) => client.work(topic, handle, { concurrency: 8, onError() {} }),
  incr: async (topic) => console.log(`incr ${await client.cache(topic).incr("count")}`),
};

console.log("ready");
for await (const line of createInterface(process.stdin)) {
  const [command, ...words] = line.split(" ");
  commands[command](...words).catch((error) => {
    if (error instanceof NotAppliedError) console.log(command, error.kind, "not_applied");
    if (error instanceof OutcomeUnknownError) console.log(command, error.kind, "unknown");
    console.error(error);
  });
}
process.exit();
