// What the overview shows as soon as it opens.

import assert from "node:assert/strict";
import { test } from "node:test";

import { shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { pathOf, until } from "./support/server.js";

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

const attention = (page) => page.getByLabel("Needs attention");
const listed = (page, hasText) => attention(page).getByRole("listitem").filter({ hasText }).waitFor();
const fullName = (name) => `default/default/${name}`;
const lagOf = (name, lag, lag_ms) => ({ group: fullName(name), topic: fullName("orders"), lag, lag_ms });
const withActivity = (fields) => (page) =>
  rewrite(page, "activity", (body) => ({ ...body, is_partial: false, groups: [], ...fields }));

test("a group that is minutes behind and falling further needs attention", async (t) => {
  const { server } = fixture;
  await server.api("POST", `${pathOf("billing", "groups")}/reset`, { to: "earliest", topics: ["orders"] });
  // The lag and its trend are the broker's; only the five minutes are added.
  const older = (one) => ({ ...one, lag_ms: one.lag_ms + 300_000 });
  const page = await openOverview(t, (own) =>
    rewrite(own, "activity", (body) => ({ ...body, groups: body.groups.map(older) })),
  );
  await until("a rising lag", async () => {
    await server.publish("orders", [{ value: "unread" }]);
    const text = await attention(page).innerText();
    return /Group billing is [\d.]+ min behind; its lag is [\d,]+ records and rising by/.test(text);
  });
  await attention(page).getByRole("link", { name: "Group", exact: true }).click();
  await shown(page, "Generation");
});

test("a group that is under two minutes behind needs no attention", async (t) => {
  const page = await openOverview(t, withActivity({ groups: [lagOf("billing", 9000, 119_000)] }));
  await shown(page, "Nothing needs attention");
});

test("the five groups furthest behind are named as text, and the others are counted", async (t) => {
  const groups = [2, 3, 4, 5, 6, 7].map((minutes) => lagOf(`g${minutes}`, 10, minutes * 60_000));
  groups.push({ ...lagOf("marked", 1, 480_000), group_id: "<img src=x>" });
  const page = await openOverview(t, withActivity({ groups }));
  await listed(page, "2 more groups at least 2 min behind");
  const texts = await attention(page).locator(".text").allInnerTexts();
  const names = texts.slice(0, -1).map((text) => /^Group (.*) is \d min/.exec(text)[1]);
  assert.deepEqual(names, ["<img src=x>", "g7", "g6", "g5", "g4"]);
});

for (const [cause, prepare] of [
  ["a partial sample", withActivity({ is_partial: true })],
  ["an unmeasured age", withActivity({ groups: [lagOf("billing", 9000, 0)] })],
  ["a failed request", (page) => refuse(page, /v1\/activity$/)],
]) {
  test(`after ${cause}, the overview says that lag may be unknown`, async (t) => {
    const page = await openOverview(t, prepare, { expected: /status of 500/ });
    await listed(page, "may be unknown");
    assert.equal(await page.getByLabel("Groups furthest behind").getByText("None").count(), 0);
  });
}

for (const [level, health, heading] of [
  ["notice", "healthy", "Healthy"],
  ["warning", "degraded", "Degraded"],
]) {
  test(`a ${level} is called a ${level}, and the cluster ${health}`, async (t) => {
    const message = "1 topic has fewer than 3 replicas";
    const report = { health, status: "warning", problems: [{ level, severity: "warning", message }] };
    const page = await openOverview(t, (own) => rewrite(own, "system/health", () => report));
    const item = attention(page).getByRole("listitem").filter({ hasText: "fewer than 3 replicas" });
    assert.equal(await item.locator(".badge").innerText(), level);
    await shown(page, heading);
  });
}
