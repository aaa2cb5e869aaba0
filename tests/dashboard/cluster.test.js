// A public broker in front of two private ones.

import assert from "node:assert/strict";
import { test } from "node:test";

import { click, fillDialog, notified, shown, stated } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { launch, run, startCluster, until } from "./support/server.js";

let servers;
const fixture = useFixture(
  (gateway) => gateway.createTopic("orders", { partitions: 3 }),
  async () => (servers = await startCluster(["public", "private", "private"]))[0],
);
const open = (t, route) => fixture.open(t, route, { key: fixture.server.key });

test("a forwarded session names its gateway and its principal", async (t) => {
  const { api_key: key } = await fixture.server.api("POST", "api-keys", { name: "app", grants: ["subscribe:topic:*"] });
  // Otherwise the gateway serves the consumer from its own replica.
  const admin = { ...fixture.server.env, LOCKGATE_API_KEY: fixture.server.key };
  await run(["settings", "set", "routing.follower_reads=off"], admin);
  await fixture.server.barrier();
  launch(["consume", "orders", "--follow"], { ...fixture.server.env, LOCKGATE_API_KEY: key });
  const page = await open(t, "connections");
  await page.getByLabel("Show").selectOption("Forwarded");
  await shown(page, "via node 1 for API key app");
  assert.doesNotMatch(await page.getByRole("table").innerText(), /direct/);
});

test("a private broker's memory expands to its pools", async (t) => {
  const { items } = await fixture.server.api("GET", "traffic");
  const page = await open(t, "cluster");
  await click(page, "Details of the memory of node 2");
  await shown(page, "Memory pools");
  const pools = await page.getByLabel("Disk and memory").locator("dl").innerText();
  assert.match(pools, /^Caches\s+0 B of /);
  assert.equal(pools.match(/\w+\s+[\d.,]+ \w+ of [\d.,]+ .iB/g).length, items[0].memory_pools.length);
});

test("the map separates private brokers, and shows a drained and a dead node", async (t) => {
  const intent = async () => (await fixture.server.api("GET", "nodes/2")).intent;
  const page = await open(t, "cluster");
  await click(page, "Drain node 2");
  await stated(page, /leadership of \d+ partition/);
  await fillDialog(page, {}, "Drain");
  await shown(page, "Not eligible");
  assert.equal(await intent(), "drain");
  assert.deepEqual(await page.getByLabel("Private brokers").locator("strong").allInnerTexts(), ["Node 2", "Node 3"]);
  await click(page, "Resume node 2");
  await notified(page, "Resumed node 2");
  assert.equal(await intent(), "serve");

  await servers[2].stop();
  await page.locator(".node", { hasText: "Node 3" }).getByText("dead").waitFor();
  await page.visit("overview");
  await shown(page, "Node 3 is dead");
  await shown(page, "Degraded");
});

test("charts and totals that lack a node show lower bounds, and never zero", async (t) => {
  await servers[2].stop();
  const page = await open(t, "overview");
  const chart = page.getByLabel("Records per second");
  const legend = (hasText) => chart.locator(".legend", { hasText }).waitFor();
  await legend(/Published unknown/);
  assert.equal(await chart.locator(".curve.series-0").count(), 0);
  await page.getByLabel("Groups furthest behind").getByText("Unknown").waitFor();
  await page.visit("cluster");
  await shown(page, "unknown records/s");
  await page.visit("topics/orders?tab=activity");
  await legend(/Published unknown/);
  assert.equal(await chart.locator(".curve.series-0").count(), 0);

  await until("a lower bound", async () => {
    await fixture.server.publish("orders", [{ value: "order" }]);
    return /Published\s+≥ \d/.test(await chart.innerText());
  });
  assert.notEqual(await chart.locator(".curve.partial").count(), 0);
  assert.equal(await chart.locator(".curve:not(.partial)").count(), 0);
});

test("an outage shows its problems, and what is unknown as unknown", async (t) => {
  const page = await fixture.open(t, "cluster", { key: fixture.server.key, expected: /net::ERR_/ });
  await Promise.all(servers.slice(1).map((server) => server.stop()));
  await page.locator(".node", { hasText: "Node 2" }).getByText("unknown", { exact: true }).waitFor();
  await page.visit("overview");
  for (const text of ["Unavailable", "The catalog has no leader", "without a leader", "2 not responding"])
    await shown(page, text);
  await shown(page, "This node could not reach the catalog leader. The data shown may be out of date.");

  await servers[0].stop();
  await page.getByRole("heading", { level: 1 }).getByText("Unknown").waitFor();
  for (const name of ["Nodes", "Partitions"])
    await page.locator(".tile", { hasText: name }).getByText("unknown").waitFor();
  // The figures come from two polls, which fail one after the other.
  await until("tiles without figures", async () => !/\d/.test(await page.locator(".tiles").innerText()));
  assert.doesNotMatch(await page.getByLabel("Needs attention").innerText(), /catalog/);
});
