// Two Socket.IO servers that share the Redis adapter, with a client each. Usage: socketio.js URL
// Every line of input starts a round, whose results are printed as a line of JSON.
import { once } from "node:events";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

const logged = (client) => client.on("error", (error) => console.error(error.message));

async function start(name) {
  const publisher = logged(createClient({ url: process.argv[2] }));
  const subscriber = logged(publisher.duplicate());
  await Promise.all([publisher.connect(), subscriber.connect()]);
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  server.on("connection", (socket) => {
    socket.data.name = name;
    socket.join(name);
  });
  server.on("who", (reply) => reply(name));
  const client = io(`http://127.0.0.1:${http.address().port}`).on("question", (reply) => reply(name));
  await once(client, "connect");
  return { server, client };
}

// Messages are lost until a subscriber has reconnected.
async function reach(from, to) {
  const arrived = once(to.client, "probe").then(() => true);
  do from.server.emit("probe");
  while (!(await Promise.race([arrived, setTimeout(100)])));
}

const [first, second] = [await start("first"), await start("second")];
for await (const round of createInterface({ input: process.stdin })) {
  await reach(first, second);
  await reach(second, first);
  const received = [];
  second.client.on(round, (value) => received.push(value));
  for (let number = 0; number < 50; number++) first.server.to(number % 5 ? "second" : "first").emit(round, number);
  first.server.emit(round, Buffer.from([0, 255]));
  const answers = await first.server.timeout(30_000).emitWithAck("question");
  const names = (await first.server.fetchSockets()).map((socket) => socket.data.name);
  console.log(JSON.stringify([received, answers.sort(), names.sort(), await first.server.serverSideEmitWithAck("who")]));
}
process.exit();
