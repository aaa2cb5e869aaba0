// What the overview shows as soon as it opens.

import assert from "node:assert/strict";
import { test } from "node:test";

import { shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { until } from "./support/server.js";

const fixture = useFixture((server) => server.createTopic("orders"));

/** Opens the overview, after `prepare` has set up the page. */
async function openOverview(t, prepare, options) {
  const page = await fixture.open(t, "settings", options);
  await prepare(page);
  await page.visit("overview");
  return page;
}

/** Changes the responses of an API path. */
const rewrite = (page, path, change) =>
  page.route(
    (url) => url.pathname === `/v1/${path}`,
    async (route) => {
      const body = await fixture.server.api("GET", path + new URL(route.request().url()).search);
      await route.fulfill({ json: change(body) });
    },
  );

const refuse = (page, pattern) => page.route(pattern, (route) => route.fulfill({ status: 500, json: {} }));

/** The points of each line of published records. A point is [x, y], in percent from the top left. */
async function publishedLines(page) {
  const curves = page.getByLabel("Records per second").locator(".curve.series-0");
  const paths = await curves.evaluateAll((all) => all.map((curve) => curve.getAttribute("d")));
  return paths.map((path) => [...path.matchAll(/([\d.]+) ([\d.]+)/g)].map(([, x, y]) => [Number(x), Number(y)]));
}

for (const [clock, skewMs] of [
  ["right", 0],
  ["an hour ahead", 3_600_000],
]) {
  test(`the charts show traffic from before the page opened, if the browser's clock is ${clock}`, async (t) => {
    const { server } = fixture;
    const history = await until("a sampled publish", async () => {
      await server.publish("orders", [{ value: "earlier" }]);
      const body = await server.api("GET", "activity/history?window=recent");
      return body.items.some(({ rates }) => rates.published_records > 0) && body;
    });
    const page = await openOverview(t, async (own) => {
      await own.clock.install({ time: Date.now() + skewMs });
      // The test broker keeps only 15 s of samples, which a slow start of the page could outlast.
      await rewrite(own, "activity/history", () => history);
    });
    await until("the earlier traffic", async () => (await publishedLines(page)).flat().some(([, y]) => y < 100));
  });
}

test("a history with a long sample interval joins the browser's samples in one line", async (t) => {
  const rates = { published_records: 7, published_bytes: 7, delivered_records: 0, delivered_bytes: 0 };
  const items = [400, 130, 70, 10].map((age) => ({ time_ms: Date.now() - age * 1000, rates, is_partial: false }));
  const page = await openOverview(t, (own) => rewrite(own, "activity/history", (body) => ({ ...body, items })));
  const lines = await until("two idle samples", async () => {
    const all = await publishedLines(page);
    return all.flat().filter(([, y]) => y === 100).length >= 2 && all;
  });
  assert.equal(lines.length, 1);
  // The first point is older than the chart's five minutes.
  assert.equal(lines[0].filter(([, y]) => y < 100).length, 3);
});

test("the charts continue without the brokers' history, and say so", async (t) => {
  const page = await openOverview(t, (own) => refuse(own, /activity\/history/), { expected: /status of 500/ });
  await shown(page, "history could not be loaded");
  await until("a sample", async () => (await publishedLines(page)).length > 0);
});
