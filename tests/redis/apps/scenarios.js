// The Node.js scenarios of scenarios.py. Usage: scenarios.js NAME URL. Prints each result as a line of JSON.
import assert from "node:assert/strict";

const [name, url] = process.argv.slice(2);
const HOUR_MS = 3_600_000;
const KEYS = Array.from({ length: 8 }, (_, number) => `item-${number}`);
const report = (...results) => console.log(JSON.stringify(results));
const ioredis = async () => new (await import("ioredis")).Redis(url).on("error", assert.fail);
const nodeRedis = async () => (await import("redis")).createClient({ url }).on("error", assert.fail).connect();
const rejection = (promise) => promise.then(assert.fail, (error) => error.constructor.name);

const scenarios = {
  async keyv() {
    const [{ Keyv }, { default: KeyvRedis }] = await Promise.all([import("keyv"), import("@keyv/redis")]);
    // Keyv reports errors only as events.
    const cache = new Keyv(new KeyvRedis(url)).on("error", (error) => {
      console.error(error);
      process.exitCode = 1;
    });
    report(await cache.set("k", { text: "grüße" }, HOUR_MS), await cache.get("k"), await cache.has("k"));
    report(await cache.delete("k"), await cache.delete("k"), await cache.get("k"));
    report(await cache.setMany(KEYS.map((key) => ({ key, value: key }))), await cache.getMany([...KEYS, "missing"]));
    report(await cache.deleteMany(KEYS.slice(0, 5)), await cache.hasMany(KEYS));
    report((await Array.fromAsync(cache.iterator())).sort());
    report(await cache.clear(), await cache.getMany(KEYS));
    await cache.disconnect();
  },

  async rate_limiter_flexible() {
    const { RateLimiterRedis } = await import("rate-limiter-flexible");
    for (const useRedisPackage of [false, true]) {
      const storeClient = await (useRedisPackage ? nodeRedis() : ioredis());
      const limiter = new RateLimiterRedis({ storeClient, useRedisPackage, points: 25, duration: 3600 });
      const outcomes = await Promise.allSettled(Array.from({ length: 40 }, () => limiter.consume("ann")));
      report(outcomes.map(({ status, value, reason }) => `${status} ${(value ?? reason).consumedPoints}`).sort());
      for (const [method, ...rest] of [["reward", 30], ["penalty", 2], ["get"], ["block", 7200], ["set", 3, 3600]]) {
        const { consumedPoints, msBeforeNext } = await limiter[method]("ann", ...rest);
        report(method, consumedPoints, Math.round(msBeforeNext / HOUR_MS));
      }
      report(await limiter.delete("ann"), await limiter.get("ann"));
      await storeClient.quit();
    }
  },

  async redlock() {
    const [{ default: Redlock }, client] = await Promise.all([import("redlock"), ioredis()]);
    const [redlock, impatient] = [new Redlock([client]), new Redlock([client], { retryCount: 0 })];
    for (const resources of [["order"], ["{account}:1", "{account}:2"]]) {
      const lock = await redlock.acquire(resources, HOUR_MS);
      report(await client.exists(resources), await rejection(impatient.acquire(resources, HOUR_MS)));
      const extended = await lock.extend(2 * HOUR_MS);
      report(Math.round((await client.pttl(resources[0])) / HOUR_MS));
      await extended.unlock();
      report(await client.exists(resources));
    }
    await redlock.quit();
  },

  async node_redis() {
    const [client, other] = [await nodeRedis(), await nodeRedis()];
    report(await client.set("{k}", "1", { PX: HOUR_MS, NX: true }), await client.rename("{k}", "k"));
    report(await client.multi().incr("k").persist("k").get("k").exec());
    report(await client.watch("k"), await other.incr("k"), await rejection(client.multi().del("k").exec()));
    const digest = await client.scriptLoad("return {redis.call('get', KEYS[1]), ARGV[1]}");
    report(digest, await client.evalSha(digest, { keys: ["k"], arguments: ["a"] }));
    report(await Promise.all(KEYS.map((key) => client.incr(key))));
    report(await KEYS.reduce((multi, key) => multi.incr(key), client.multi()).exec(), await client.mGet(KEYS));
    report((await Array.fromAsync(client.scanIterator())).flat().sort(), (await client.keys("item-*")).sort());
    report(await client.flushDb(), await client.dbSize());
    await Promise.all([client.close(), other.close()]);
  },
};

await scenarios[name]();
