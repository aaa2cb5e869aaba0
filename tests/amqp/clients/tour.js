// Uses amqplib with its default settings. Arguments: the URL and a prefix for names.
import assert from "node:assert/strict";
import { once } from "node:events";
import amqp from "amqplib";

const REPLY_TO = "amq.rabbitmq.reply-to";
const [url, name] = process.argv.slice(2);
const connection = await amqp.connect(url);
const channel = await connection.createConfirmChannel();

await channel.assertExchange(name, "fanout");
const { queue: failed } = await channel.assertQueue("", { exclusive: true });
await channel.assertQueue(name, { deadLetterExchange: "", deadLetterRoutingKey: failed, maxPriority: 5 });
await channel.bindQueue(name, name, "");
for (const priority of [1, 5, 3]) {
  channel.publish(name, "", Buffer.from(`${priority}`), { priority, persistent: true, headers: { ratio: 0.5 } });
}
await channel.waitForConfirms();
assert.equal((await channel.checkQueue(name)).messageCount, 3);

const returned = once(channel, "return");
channel.sendToQueue(`${name}-missing`, Buffer.from("returned"), { mandatory: true });
assert.equal((await returned)[0].fields.replyCode, 312);

const first = (queue) => new Promise((resolve) => channel.consume(queue, resolve, { noAck: true }));
const order = [];
await channel.prefetch(1);
await channel.consume(name, (message) => {
  order.push(message.properties.priority);
  if (order.length < 3) channel.ack(message);
  else channel.nack(message, false, false);
}, { consumerTag: "worker" });
const { headers } = (await first(failed)).properties;
assert.deepEqual([order, headers.ratio, headers["x-death"][0].reason], [[5, 3, 1], 0.5, "rejected"]);
await channel.cancel("worker");

// NestJS sends its requests like this.
const reply = first(REPLY_TO);
await channel.consume(name, ({ properties: { replyTo, correlationId } }) => {
  channel.sendToQueue(replyTo, Buffer.from("pong"), { correlationId });
}, { noAck: true, consumerTag: "server" });
channel.sendToQueue(name, Buffer.from("ping"), { replyTo: REPLY_TO, correlationId: "7" });
assert.deepEqual([`${(await reply).content}`, (await reply).properties.correlationId], ["pong", "7"]);
await channel.cancel("server");

await channel.deleteQueue(name);
await channel.deleteExchange(name);
const closed = once(channel, "error");
await assert.rejects(channel.checkQueue(name), { code: 404 });
await closed;
await connection.close();
