// AMQP queue names and Kafka group ids in messages and grants, and long names in the rankings.

import assert from "node:assert/strict";
import { test } from "node:test";

import { click, fillDialog, notified } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";

const QUEUE = "mail:<b>high";
let stored;

const fixture = useFixture(async (server) => {
  stored = (await server.api("POST", "tenants/default/namespaces/shop/amqp/queues", { name: QUEUE })).topic;
});

test("problems and events have the applications' names", async (t) => {
  const page = await fixture.open(t, "settings");
  const problems = [{ severity: "warning", message: `${stored}: __k.a_3ab and __k.a_2a lag`, topic: stored }];
  await page.route("**/v1/system/health", (route) => route.fulfill({ json: { status: "warning", problems } }));
  const event = JSON.stringify({ level: "warn", time_ms: 1, message: `partition 0 of ${stored} is damaged` });
  await page.route("**/v1/events", (route) => route.fulfill({ body: `id: 1.0\ndata: ${event}\n\n` }));
  await page.visit("overview");
  await page.getByText(`default/shop/${QUEUE}: a:b and __k.a_2a lag`, { exact: true }).waitFor();
  await page.getByRole("region", { name: "Recent events" }).filter({ hasText: QUEUE }).waitFor();
  assert.doesNotMatch(await page.locator("main").innerText(), /mail_/);
});

test("grants are shown and edited by the applications' names", async (t) => {
  await fixture.server.api("POST", "roles", { name: "mailer", grants: [`publish:topic:${stored}`] });
  const page = await fixture.open(t, "access?tab=roles");
  await page.getByRole("cell", { name: `publish:topic:default/shop/${QUEUE}` }).waitFor();
  await click(page, "Grants of mailer");
  assert.equal(await page.getByLabel("Target topic of grant 1").inputValue(), `default/shop/${QUEUE}`);
  await click(page, "Add grant");
  await fillDialog(page, { "Target topic of grant 2": `shop/${QUEUE}` }, "Save");
  await notified(page, "Saved the grants of mailer");
  const { items } = await fixture.server.api("GET", "roles");
  assert.deepEqual(items[0].grants, [`publish:topic:${stored}`, `subscribe:topic:${stored}`]);
});

test("a share group's work group is shown by its Kafka id", async (t) => {
  const [tenant, namespace, topic] = stored.split("/");
  await fixture.server.api("POST", `tenants/${tenant}/namespaces/${namespace}/topics/${topic}/groups`, {
    name: "__k.a_3ab",
  });
  const page = await fixture.open(t, `queues/${stored}`);
  assert.deepEqual(await page.getByLabel("Work group").selectOption({ label: "a:b" }), ["__k.a_3ab"]);
});

for (const width of [1280, 390]) {
  test(`long names leave the figures of the rankings visible at ${width} pixels`, async (t) => {
    const name = `default/default/${"payments_".repeat(12)}`;
    const rates = { published_records: 1200, published_bytes: 0, delivered_records: 0, delivered_bytes: 0 };
    const activity = {
      topics: [{ name, size_bytes: 4096, replica_bytes: 4096, ready: 0, rates }],
      groups: [{ group: name, topic: name, lag: 1, lag_ms: 90_000 }],
      is_truncated: false,
      unavailable_nodes: [],
    };
    const page = await fixture.open(t, "settings", { width });
    await page.route("**/v1/activity", (route) => route.fulfill({ json: activity }));
    await page.visit("overview");
    for (const title of ["Busiest topics", "Largest topics", "Groups furthest behind"]) {
      const card = page.getByLabel(title);
      const link = await card.getByRole("link").boundingBox();
      const figure = await card.locator("li > :last-child").boundingBox();
      const bounds = await card.boundingBox();
      assert.ok(link.x + link.width <= figure.x, `${title}: the name covers the figure`);
      assert.ok(figure.x + figure.width <= bounds.x + bounds.width, `${title}: the figure is outside the card`);
    }
  });
}
