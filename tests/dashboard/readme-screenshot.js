// Replaces the README's screenshot with the overview of three brokers under load. It takes about a minute.
//
//     LOCKGATE_BINARY=target/release/lockgate node tests/dashboard/readme-screenshot.js

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";

import { launchBrowser, newPage, shown } from "./support/browser.js";
import { README_IMAGE, withVersion } from "./support/image.js";
import { addSampleData } from "./support/sample.js";
import { launch, run, startCluster, stopAll, until } from "./support/server.js";

/** Records per second, on top of the steady load. */
const BURST_RATES = [200, 570, 940, 410, 780, 250, 620, 990, 460, 830, 300, 670];
const BURST_SECONDS = 4;
const STEADY_SECONDS = 300;
const WIDTH = 1280;

const PRODUCE = "bench produce --batch-records 10 --size 400 --warmup 0";
const produce = (topic, rate, seconds) => `${PRODUCE} --topic ${topic} --rate ${rate} --seconds ${seconds}`.split(" ");

const browser = await launchBrowser();
try {
  const [gateway] = await startCluster(["public", "private", "private"], { metrics_sample_interval: "2s" });
  await until("the features", async () => (await gateway.api("GET", "cluster")).features.length);
  await addSampleData(gateway);
  for (const topic of ["payments", "orders"]) launch(produce(topic, 300, STEADY_SECONDS), gateway.env);
  launch(["consume", "orders", "--group", "billing", "--follow"], gateway.env);
  for (const group of ["ledger", "fraud-check"])
    launch(["consume", "payments", "--group", group, "--follow"], gateway.env);

  // The page is open during the load, because the brokers keep no history of latency.
  const page = await newPage(browser, gateway, { key: gateway.key, width: WIDTH, timezoneId: "UTC" });
  await page.visit("overview");
  for (const rate of BURST_RATES) await run(produce("payments", rate, BURST_SECONDS), gateway.env);
  await shown(page, "Healthy");

  const [version] = /(?<=version )\d+\.\d+\.\d+/.exec(await page.locator(".sidebar footer").innerText());
  // The sidebar is as high as the window, so a full-page screenshot would have its footer in the middle.
  const height = await page.evaluate(() => document.documentElement.scrollHeight);
  await page.setViewportSize({ width: WIDTH, height });
  const image = await page.screenshot();
  assert.deepEqual(page.problems, []);
  writeFileSync(README_IMAGE, withVersion(image, version));
} finally {
  await browser.close();
  await stopAll();
}
