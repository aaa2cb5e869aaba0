// Runs each input line, a JSON array of commands, concurrently on one ioredis connection, and prints a line of results.
import { createInterface } from "node:readline";
import { Redis } from "ioredis";

const redis = new Redis(JSON.parse(process.argv[2]));
redis.on("error", (error) => console.error(`ioredis: ${error.message}`));

for await (const line of createInterface({ input: process.stdin })) {
  try {
    const replies = await Promise.all(JSON.parse(line).map((command) => redis.call(...command)));
    console.log(JSON.stringify({ replies }));
  } catch (error) {
    console.log(JSON.stringify({ error: error.message }));
  }
}
redis.disconnect();
