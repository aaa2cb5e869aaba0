// The load by shard on the cluster page.

import assert from "node:assert/strict";
import { test } from "node:test";

import { click, shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { until } from "./support/server.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const IDLE = { busy_percent: 3, replicas: 1, leaders: 1, connections: 0, busiest_topic: null };
const fixture = useFixture((server) => server.createTopic("orders", { partitions: 3 }));

const cardOf = (page) => page.getByRole("region", { name: "Load by shard" });
const busy = (busy_percent, topic) => ({
  busy_percent,
  busiest_topic: topic && `default/default/${topic}`,
  busiest_partition: 2,
  busiest_percent: 70,
});

/** Opens the page for a node with `length` shards, which are idle unless `loads` has their number. */
async function openWith(t, length, loads, options) {
  const json = await fixture.server.api("GET", "traffic");
  const shards = Array.from({ length }, (_, shard) => ({ shard, ...IDLE, ...loads[shard] }));
  Object.assign(json.items[0], { shards, planned_shard_moves: 2 });
  const page = await fixture.open(t, "topics", options);
  await page.route("**/v1/traffic", (route) => route.fulfill({ json }));
  await page.visit("cluster");
  await shown(page, "CPU in the last second");
  return page;
}

test("a node's details name the partition that has traffic", async (t) => {
  const card = cardOf(await fixture.open(t, "cluster"));
  await click(card, "Details of the shards of node 1");
  await until("the busiest partition", async () => {
    await fixture.server.publish("orders", [{ key: "k", value: "v" }]);
    return card.getByRole("link", { name: /^orders \/ \d$/ }).count();
  });
  const { items } = await fixture.server.api("GET", "traffic");
  assert.equal(await card.getByRole("img").count(), items[0].shards.length);
});

test("a hot shard links to its busiest partition, and names stay text", async (t) => {
  const loads = [busy(84, "warm"), busy(85, "orders"), busy(99, MARKUP), busy(90, "__groups"), busy(90, null)];
  const page = await openWith(t, 5, loads);
  const card = cardOf(page);
  assert.deepEqual(await card.locator("p").allInnerTexts(), [
    "Shard 1 is hot orders / 2 (70% of the work)",
    `Shard 2 is hot ${MARKUP} / 2 (70% of the work)`,
    "Shard 3 is hot __groups / 2 (70% of the work)",
    "Shard 4 is hot Its partitions are idle.",
  ]);
  assert.equal(await card.getByRole("link").count(), 2);
  await shown(page, "5 shards, up to 99% CPU; 2 moves planned");
  await card.getByRole("link", { name: "orders / 2" }).click();
  await shown(page, "in sync");
});

test("64 hot shards fit a phone's screen", async (t) => {
  const page = await openWith(t, 64, Array(64).fill(busy(95, "orders")), { width: 390 });
  const card = cardOf(page);
  await shown(page, "and 60 more hot shards");
  assert.equal(await card.getByRole("img", { name: "95% CPU" }).count(), 64);
  assert.ok((await card.boundingBox()).height < page.viewportSize().height);
  assert.ok(await card.locator(".scroll").evaluate((table) => table.scrollWidth <= table.clientWidth));
});

test("an older broker is not shown as idle", async (t) => {
  await shown(await openWith(t, 0, []), "Brokers before 0.6.0 report no shards.");
});
