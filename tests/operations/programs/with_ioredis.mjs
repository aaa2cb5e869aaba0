// Appends to a list and reads it, and publishes to three subscribers. Arguments: ADDRESS USER PASSWORD.
// events.py describes the output.
import console from "node:console";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "../../redis/node_modules/ioredis/built/index.js";

const SEND_INTERVAL_MS = 200;
const [address, user, password] = process.argv.slice(2);

const emit = (source, kind, number) => console.log(`${process.hrtime.bigint()} ${source} ${kind} ${number}`);
const log = (error) => console.error(new Date(), error.message);
const connect = () => new Redis(`redis://${user}:${password}@${address}`).on("error", log);

async function send(source, command) {
  const redis = connect();
  for (let number = 1; ; number++) {
    emit(source, "sent", number);
    await command(redis, number).then(() => emit(source, "confirmed", number), log);
    await sleep(SEND_INTERVAL_MS);
  }
}

// If an element is lost after it was read, the next one takes its index and is never received.
async function readList() {
  const redis = connect();
  for (let index = 0; ; await sleep(SEND_INTERVAL_MS)) {
    const numbers = (await redis.lrange("list", index, -1).catch(log)) ?? [];
    numbers.forEach((number) => emit("ioredis-list", "received", number));
    index += numbers.length;
  }
}

async function subscribe(source) {
  const redis = connect();
  let port = 0;
  // ioredis resubscribes by itself, without an event. The response to a later command shows that it has done so.
  const confirm = () => redis.ping().then(() => emit(source, "subscribed", port), log);
  redis.on("connect", () => (port = redis.stream.localPort));
  redis.on("close", () => emit(source, "disconnected", port));
  redis.on("message", (_channel, number) => emit(source, "received", number));
  await redis.subscribe("channel");
  redis.on("ready", confirm);
  await confirm();
}

await Promise.all([
  ...[1, 2, 3].map((subscriber) => subscribe(`ioredis-subscriber-${subscriber}`)),
  send("ioredis-publisher", (redis, number) => redis.publish("channel", number)),
  send("ioredis-list", (redis, number) => redis.rpush("list", number)),
  readList(),
]);
