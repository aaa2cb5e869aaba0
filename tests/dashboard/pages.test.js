// Every page with sample data, and the pages of a cluster's operator.

import assert from "node:assert/strict";
import { test } from "node:test";

import { difference, percentile } from "../../crates/http/dashboard/lib/traffic.js";
import { click, fillDialog, notified, shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { PAGES, addSampleData } from "./support/sample.js";
import { until } from "./support/server.js";

const fixture = useFixture(addSampleData);
const open = (t, route, options) => fixture.open(t, route, { key: fixture.server.key, ...options });

/** The page, and each table that has to be scrolled sideways. */
const overflowing = (page) =>
  page.evaluate(() =>
    [document.documentElement, ...document.querySelectorAll(".scroll, .card")]
      .filter((element) => element.scrollWidth > element.clientWidth)
      .map((element) => element.className || element.tagName),
  );

for (const width of [1280, 390]) {
  test(`every page loads without errors or horizontal overflow at ${width} pixels`, async (t) => {
    const page = await open(t, "", { width });
    for (const [name, route, text] of PAGES) {
      await page.visit(route);
      await shown(page, text);
      assert.deepEqual([name, await overflowing(page), await page.getByRole("alert").allInnerTexts()], [name, [], []]);
    }
  });
}

test("the overview charts traffic and lists events, and stops polling while it is hidden", async (t) => {
  const page = await open(t, "groups");
  await page.clock.install();
  await page.visit("overview");
  await shown(page, "Ready: clients");
  await until("a latency sample", async () => {
    await fixture.server.publish("payments", [{ value: "charted" }]);
    await page.clock.fastForward(2000);
    return /p99 [\d.]+ [mµ]?s/.test(await page.getByLabel("Publish latency").innerText());
  });
  assert.match(await page.getByLabel("Records per second").innerText(), /Published (?!0\s)\d/);

  // A headless browser never hides a page.
  const setHidden = (value) =>
    page.evaluate((hidden) => {
      Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
  await setHidden(true);
  await page.evaluate(() => {
    const real = fetch;
    window.requests = 0;
    window.fetch = (...request) => (window.requests++, real(...request));
  });
  await page.clock.fastForward(120_000);
  assert.equal(await page.evaluate(() => window.requests), 0);
  await setHidden(false);
  await until("polling to resume", () => page.evaluate(() => window.requests > 0));
});

test("a setting is saved, unless another change came first", async (t) => {
  const value = async () =>
    (await fixture.server.api("GET", "settings")).items.find((one) => one.name === "log.level").value;
  const page = await open(t, "settings", { expected: /status of 412/ });
  await click(page, "Edit log.level");
  await fixture.server.api("PATCH", "settings", { set: { "log.level": "warn" } });
  await fillDialog(page, { Value: "error" }, "Save");
  assert.match(await page.getByRole("alert").innerText(), /changed after you opened/);
  assert.equal(await value(), "warn");
  await page.keyboard.press("Escape");
  await click(page, "Edit log.level");
  await fillDialog(page, { Value: "error" }, "Save");
  await notified(page, "Saved log.level");
  assert.equal(await value(), "error");
});

test("a page keeps its data and says so while the server does not respond", async (t) => {
  const page = await open(t, "queues/emails", { expected: /ERR_INTERNET_DISCONNECTED/ });
  await shown(page, "template");
  await page.context().setOffline(true);
  await click(page, "Refresh");
  await shown(page, "may be out of date");
  await shown(page, "template");
  await page.context().setOffline(false);
  await page.getByRole("button", { name: "Retry" }).last().click();
  await until("the error to go", async () => (await page.getByRole("alert").count()) === 0);
});

test("a page whose code fails to load says so, and Retry loads it", async (t) => {
  const page = await open(t, "groups", { expected: /ERR_FAILED/ });
  await page.route("**/pages/settings.js", (route) => route.abort());
  await page.reload();
  await shown(page, "Consumer groups");
  await page.visit("settings");
  await shown(page, "This page could not be loaded");
  await page.unroute("**/pages/settings.js");
  await click(page, "Retry");
  await shown(page, "log.level");
});

test("rates and percentiles come from differences, without nodes that restarted", () => {
  const reading = (node, incarnation, time_ms, published_records, publish_latencies) => ({
    node,
    incarnation,
    time_ms,
    published_records,
    publish_latencies,
    latency_bounds_us: [1000, 3000],
    cross_zone_bytes: {},
  });
  const sample = difference(
    [reading(1, 1, 1000, 50, [50, 0, 0]), reading(2, 1, 1000, 0, [0, 0, 0])],
    [reading(1, 1, 3000, 250, [50, 200, 0]), reading(2, 2, 3000, 900, [900, 0, 0])],
  );
  assert.deepEqual([sample.total.published_records, sample.p50, sample.p99], [100, 2, 2.98]);
  assert.equal(percentile([1000, 3000], [0, 0, 0], 0.5), undefined);
  assert.equal(percentile([1000, 3000], [0, 0, 5], 0.5), 3);
});
