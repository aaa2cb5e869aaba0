// A public broker in front of two private ones.

import assert from "node:assert/strict";
import { test } from "node:test";

import { click, fillDialog, notified, shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { launch, startCluster } from "./support/server.js";

let servers;
const fixture = useFixture(
  (gateway) => gateway.createTopic("orders", { partitions: 3 }),
  async () => (servers = await startCluster(["public", "private", "private"]))[0],
);
const open = (t, route) => fixture.open(t, route, { key: fixture.server.key });

test("a forwarded session names its gateway and its principal", async (t) => {
  const { api_key: key } = await fixture.server.api("POST", "api-keys", { name: "app", grants: ["subscribe:topic:*"] });
  launch(["consume", "orders", "--follow"], { ...fixture.server.env, LOCKGATE_API_KEY: key });
  const page = await open(t, "connections");
  await page.getByLabel("Show").selectOption("Forwarded");
  await shown(page, "via node 1 for API key app");
  assert.doesNotMatch(await page.getByRole("table").innerText(), /direct/);
});

test("the map separates private brokers, and shows a drained and a dead node", async (t) => {
  const intent = async () => (await fixture.server.api("GET", "nodes/2")).intent;
  const page = await open(t, "cluster");
  await click(page, "Drain node 2");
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
});
