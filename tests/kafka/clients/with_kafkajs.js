// Drives KafkaJS.

import { readFileSync, writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { format } from "node:util";
import kafkajs from "kafkajs";

const { CompressionTypes, Kafka, logLevel } = kafkajs;
const options = JSON.parse(process.argv[2]);
const { topic } = options;

const emit = (event) => writeSync(1, `${JSON.stringify(event)}\n`);
const decoded = (text) => (text === undefined ? null : Buffer.from(text, "base64"));
const encoded = (data) => data?.toString("base64") ?? null;

function fail(error) {
  writeSync(2, `${format(error)}\n`);
  process.exit(1);
}

const extensions = options.namespace ? { namespace: options.namespace } : {};
const kafka = new Kafka({
  brokers: options.address.split(","),
  ssl: options.ca && { ca: [readFileSync(options.ca)] },
  sasl: options.mechanism && {
    mechanism: options.mechanism.toLowerCase(),
    username: options.user,
    password: options.password,
    oauthBearerProvider: async () => ({ value: options.password, extensions }),
  },
  logLevel: options.debug ? logLevel.DEBUG : logLevel.WARN,
  logCreator: () => (entry) => writeSync(2, `${JSON.stringify(entry.log)}\n`),
});

const parseRecord = (line) => toMessage(JSON.parse(line));

function toMessage({ key_base64, value_base64, timestamp, partition, ...fields }) {
  const headers = {};
  for (const header of fields.headers) (headers[header.name] ??= []).push(decoded(header.value_base64));
  return { key: decoded(key_base64), value: decoded(value_base64), headers, timestamp, partition };
}

async function produce() {
  const producer = kafka.producer({ idempotent: options.idempotent });
  const compression = options.codec === "gzip" ? CompressionTypes.GZIP : CompressionTypes.None;
  await producer.connect();
  let rest = "";
  const held = [];
  // KafkaJS does no batching of its own, so each chunk of input is one request.
  for await (const chunk of process.stdin.setEncoding("utf8")) {
    const lines = (rest + chunk).split("\n");
    rest = lines.pop();
    if (options.burst) held.push(...lines.splice(0).map(parseRecord));
    const sends = {};
    for (const record of lines.map(parseRecord)) (sends[options.split ? record.partition : "all"] ??= []).push(record);
    for (const messages of Object.values(sends)) await producer.send({ topic, compression, messages });
  }
  const concurrent = [];
  while (held.length > 0) concurrent.push(producer.send({ topic, messages: held.splice(0, options.burst) }));
  await Promise.all(concurrent);
  await producer.disconnect();
}

async function transact() {
  const producer = kafka.producer({
    transactionalId: options.transactional_id,
    transactionTimeout: options.transaction_timeout_ms,
  });
  let transaction;
  const commands = {
    // KafkaJS gets its producer id with the first transaction.
    init: () => producer.connect().then(commands.begin),
    begin: async () => transaction?.isActive() || (transaction = await producer.transaction()),
    send: (records) => transaction.send({ topic, messages: records.map(toMessage) }),
    offset: (consumerGroupId, offset) =>
      transaction.sendOffsets({ consumerGroupId, topics: [{ topic, partitions: [{ partition: 0, offset }] }] }),
    commit: () => transaction.commit(),
    abort: () => transaction.abort(),
  };
  for await (const line of createInterface(process.stdin)) {
    const [name, ...parameters] = JSON.parse(line);
    await commands[name](...parameters);
    emit({ done: name });
  }
}

async function consume() {
  const timers = options.quick ? { heartbeatInterval: 200, maxWaitTimeInMs: 200 } : {};
  const readUncommitted = options.isolation === "read_uncommitted";
  const consumer = kafka.consumer({ groupId: options.group, readUncommitted, ...timers });
  let owned = [];
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
    emit({ rebalance: ["revoked", owned] });
    owned = payload.memberAssignment[topic] ?? [];
    emit({ rebalance: ["assigned", owned] });
  });
  consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || fail(payload.error));
  const stopping = new Promise((resolve) => process.on("SIGTERM", resolve));
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({
    eachMessage: async ({ partition, message }) => {
      const headers = Object.entries(message.headers).flatMap(([name, values]) =>
        [values].flat().map((value) => ({ name, value_base64: encoded(value) })),
      );
      const position = { timestamp: Number(message.timestamp), partition, offset: Number(message.offset) };
      emit({ record: { key_base64: encoded(message.key), value_base64: encoded(message.value), headers, ...position } });
    },
  });
  await stopping;
  await consumer.disconnect();
}

async function withAdmin(action) {
  const client = kafka.admin();
  await client.connect();
  await action(client);
  await client.disconnect();
}

const offset = () =>
  withAdmin(async (client) => {
    const [found] = await client.fetchTopicOffsetsByTimestamp(topic, options.timestamp);
    emit({ result: Number(found.offset) });
  });

const admin = () =>
  withAdmin(async (client) => {
    for (const [method, argument] of options.calls) emit({ result: (await client[method](argument)) ?? null });
  });

await { produce, transact, consume, offset, admin }[options.role]().catch(fail);
process.exit(0);
