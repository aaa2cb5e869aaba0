// Uses ioredis's own methods as an application would. The argument is its options, as JSON.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { Redis } from "ioredis";

const redis = new Redis(JSON.parse(process.argv[2]));
redis.on("error", (error) => assert.fail(error));
const prefix = `${randomUUID()}:`;
const [text, binary, counter, missing] = ["text", "binary", "counter", "missing"].map((name) => prefix + name);

assert.equal(await redis.set(text, "grüße", "EX", 3600, "NX"), "OK");
assert.equal(await redis.set(text, "other", "NX"), null);
assert.deepEqual(await redis.mget(text, missing), ["grüße", null]);
const ttl = await redis.ttl(text);
assert.ok(ttl > 3000 && ttl <= 3600, `TTL ${ttl}`);
assert.deepEqual([await redis.persist(text), await redis.ttl(text)], [1, -1]);

const bytes = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));
await redis.set(binary, bytes);
assert.deepEqual(await redis.getBuffer(binary), bytes);

const results = await redis.pipeline().incr(counter).incr(text).incrbyfloat(counter, 0.5).exec();
assert.deepEqual(
  [results[0], results[2].map(String)],
  [
    [null, 1],
    ["null", "1.5"],
  ],
);
assert.match(results[1][0].message, /not an integer/);

assert.deepEqual((await redis.multi().incr(missing).getdel(missing).exec()).flat(), [null, 1, null, "1"]);
await assert.rejects(redis.hset(text, "field", "1"), /WRONGTYPE/);
await assert.rejects(redis.call("OTHER", missing), /unknown command/);

const found = (await redis.scanStream({ match: `${prefix}*`, count: 100 }).toArray()).flat();
assert.deepEqual(new Set(found), new Set([text, binary, counter]));
assert.equal(await redis.del(text, binary, counter, missing), 3);
assert.equal(await redis.quit(), "OK");
console.log("passed");
