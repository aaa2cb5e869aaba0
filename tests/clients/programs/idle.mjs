// Prints the client's warnings, and runs the commands `call`, `drop` and `end`.

import { createInterface } from "node:readline";

import { Client } from "lockgate";

process.on("warning", ({ code, message }) => console.log(code, message));
const clients = [];
const create = () => clients.push(new Client());
const call = () => clients[0].listTopics();
create();
for await (const line of createInterface(process.stdin)) {
  if (line === "end") break;
  if (line === "drop") {
    clients.length = 0;
    setInterval(globalThis.gc, 100).unref();
  } else {
    await call();
  }
  console.log(line);
}
process.stdin.destroy();
