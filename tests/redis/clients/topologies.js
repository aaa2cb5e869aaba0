// Increments a key through ioredis's Sentinel and Cluster modes, and prints the results.
import { Cluster, Redis } from "ioredis";

const { host, port, username, password } = JSON.parse(process.argv[2]);
const seeds = [{ host, port }];
const sentinel = { sentinels: seeds, name: "any", sentinelUsername: username, sentinelPassword: password };
const login = { username, password };

for (const client of [new Redis({ ...sentinel, ...login }), new Cluster(seeds, { redisOptions: login })]) {
  console.log(await client.incr("n"));
  client.disconnect();
}
