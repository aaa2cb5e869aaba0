// Measures page load times on a broker with many partitions, and the cost of an open overview in publish throughput.
// It prints JSON for `bench/run --only dashboard`. The browser and the load generator share the cores with the broker.

import { parseArgs } from "node:util";

import { launchBrowser, newPage, shown } from "./support/browser.js";
import { pathOf, run, startServer, stopAll } from "./support/server.js";

const LOADS = 3;
const CREATORS = 32;
const { values: options } = parseArgs({
  options: {
    partitions: { type: "string", default: "10000" },
    /** One broker is measured per value. */
    topics: { type: "string", multiple: true, default: ["10", "10000"] },
    rounds: { type: "string", default: "5" },
    seconds: { type: "string", default: "4" },
  },
});
/** Standard output carries only the result. */
const log = console.error;

const PAGES = [
  ["overview", "overview", "Healthy"],
  ["cluster", "cluster", "Node 1"],
  ["topics", "topics", "topic-0"],
  ["messages", "topics/topic-0", "messages loaded"],
  ["partitions", "topics/topic-0?tab=partitions", "Add partitions"],
  ["search", "topics/topic-0?tab=search", "Search all"],
  ["activity", "topics/topic-0?tab=activity", "Throughput"],
  ["topic-groups", "topics/topic-0?tab=groups", "readers"],
  ["caches", "caches", "No caches"],
  ["queues", "queues", "jobs"],
  ["queue", "queues/jobs", "record 0"],
  ["groups", "groups", "readers"],
  ["group", "groups/readers", "Generation"],
  ["connections", "connections", "over HTTP"],
  ["access", "access?tab=keys", "admin"],
  ["settings", "settings", "log.level"],
];

function median(numbers) {
  const sorted = numbers.toSorted((a, b) => a - b);
  return (sorted[(sorted.length - 1) >> 1] + sorted[sorted.length >> 1]) / 2;
}

async function fill(server, topics) {
  const partitions = Math.ceil(Number(options.partitions) / topics);
  let next = 0;
  await Promise.all(
    Array.from({ length: CREATORS }, async () => {
      while (next < topics) await server.createTopic(`topic-${next++}`, { partitions });
    }),
  );
  const records = Array.from({ length: 2000 }, (_, at) => ({ key: `key ${at}`, value: `record ${at}` }));
  await server.createTopic("jobs", { kind: "queue" });
  for (const topic of ["topic-0", "jobs"]) await server.publish(topic, records);
  await server.api("POST", `${pathOf("readers", "groups")}/reset`, { to: "earliest", topics: ["topic-0"] });
  return partitions;
}

/** Milliseconds from navigation, with an empty cache, until the page and each visible row show their data. */
async function loadTime(browser, server, route, text) {
  const page = await newPage(browser, server, { key: server.key });
  await page.visit(route);
  await shown(page, text);
  const elapsed = await page.evaluate(() => performance.now());
  const failures = [...page.problems, ...(await page.getByRole("alert").allInnerTexts())];
  await page.context().close();
  if (failures.length) throw new Error(`${route}: ${failures.join("; ")}`);
  return elapsed;
}

async function throughput(browser, server, isWatched) {
  const page = isWatched && (await newPage(browser, server, { key: server.key }));
  if (page) await page.visit("overview").then(() => shown(page, "Healthy"));
  const load = ["--size", "256", "--in-flight", "64", "--warmup", "1", "--seconds", options.seconds];
  const result = JSON.parse(await run(["bench", "produce", "--json", ...load], server.env));
  if (page) await page.context().close();
  if (result.errors) throw new Error(`publishing failed: ${result.first_error}`);
  return result.records_per_second;
}

async function compareThroughput(browser, server) {
  const ratios = [];
  for (let round = 0; round < Number(options.rounds); round++) {
    const rates = new Map();
    // The order alternates, so that a drift affects both alike.
    for (const isWatched of round % 2 ? [true, false] : [false, true])
      rates.set(isWatched, await throughput(browser, server, isWatched));
    ratios.push(rates.get(true) / rates.get(false));
    log(`  records/s without ${rates.get(false).toFixed(0)}, with ${rates.get(true).toFixed(0)}`);
  }
  const [middle, low, high] = [median(ratios), Math.min(...ratios), Math.max(...ratios)].map((ratio) =>
    ratio.toFixed(3),
  );
  log(`  publish throughput with an open overview: ${middle} × (median; ${low} to ${high})`);
  return median(ratios);
}

const browser = await launchBrowser();
try {
  const brokers = [];
  for (const topics of options.topics.map(Number)) {
    const server = await startServer({});
    log(`${topics} topics × ${await fill(server, topics)} partitions`);
    const loads = {};
    for (const [name, route, text] of PAGES) {
      const times = [];
      for (let load = 0; load < LOADS; load++) times.push(await loadTime(browser, server, route, text));
      loads[name] = median(times);
      log(
        `  ${name.padEnd(12)} ${median(times).toFixed(0).padStart(5)} ms (median; slowest ${Math.max(...times).toFixed(0)})`,
      );
    }
    brokers.push({ topics, load_ms: loads, throughput_ratio: await compareThroughput(browser, server) });
    await server.stop();
  }
  console.log(JSON.stringify({ brokers }));
} finally {
  await browser.close();
  await stopAll();
}
