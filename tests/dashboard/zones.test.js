// The traffic between zones on the cluster page.

import assert from "node:assert/strict";
import { test } from "node:test";

import { shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";

const MB = 1 << 20;
const fixture = useFixture();
const cardOf = (page) => page.getByRole("region", { name: "Traffic between zones" });

test("a cluster in one zone has no card", async (t) => {
  const page = await fixture.open(t, "cluster");
  await shown(page, "CPU in the last second");
  assert.equal(await cardOf(page).count(), 0);
});

test("rates and totals are summed over the nodes, of which an older one reports none", async (t) => {
  const json = await fixture.server.api("GET", "traffic");
  const page = await fixture.open(t, "topics");
  let seconds = 0;
  await page.route("**/v1/traffic", (route) => {
    seconds += 1;
    const node = (id, cross_zone_bytes, follower_read_bytes) => ({
      ...json.items[0],
      node: id,
      time_ms: json.items[0].time_ms + 1000 * seconds,
      delivered_bytes: 4 * MB,
      cross_zone_bytes,
      follower_read_bytes,
    });
    const counters = { consume: 3 * MB, replication: seconds * MB };
    return route.fulfill({ json: { ...json, items: [node(7, counters, 4 * MB), node(8, counters, MB), node(9, {}, 0)] } });
  });
  await page.visit("cluster");
  const card = cardOf(page);
  await card.getByRole("row", { name: /^Replication 2(\.0+)? MiB\/s/ }).waitFor();
  assert.match(await card.getByRole("row", { name: /^Consume/ }).innerText(), /0 B\/s\s+6(\.0+)? MiB/);
  assert.match(await card.locator("p").innerText(), /served 5(\.0+)? MiB of the 12(\.0+)? MiB delivered/);
});
