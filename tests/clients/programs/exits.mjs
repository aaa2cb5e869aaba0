// Publishes 50 records, and ends without awaiting them. Arguments: the scenario and a stream.

import { once } from "node:events";

import { Client } from "lockgate";

const [scenario, topic] = process.argv.slice(2);
const client = new Client();

function send(client, lingerMs = 20_000) {
  for (let count = 0; count < 50; count++) client.publish(topic, "record", { lingerMs });
}

if (scenario === "dropped") {
  send(new Client(), 100);
  globalThis.gc();
} else if (scenario === "exit_handler") {
  process.on("exit", () => send(client));
} else {
  if (scenario === "outage") {
    await client.publish(topic, "first");
    console.log("connected");
    await once(process.stdin, "data");
  }
  send(client);
  if (scenario === "exception") throw new Error("kaputt");
  process.exit();
}
