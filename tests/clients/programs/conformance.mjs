// Drives the Node.js client for test_conformance.py, which describes the commands.

import { once } from "node:events";
import { createInterface } from "node:readline";

import { Client, NotAppliedError, OutcomeUnknownError } from "lockgate";

const client = new Client();

async function handle(message) {
  if (message.text() === "hold") {
    const lost = once(message.signal, "abort");
    console.log("hold started");
    await lost;
    console.log("hold lost");
  } else if (message.text().endsWith("7") && message.attempt === 1) {
    throw new Error("unlucky");
  } else {
    console.log("work", message.text());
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
