// AMQP's exchanges, bindings and queues.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { click, rowsAre, shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { directory, run } from "./support/server.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const bind = (source, destination, routing_key, more) => ({
  vhost: "shop",
  source,
  destination,
  destination_type: "queue",
  routing_key,
  ...more,
});
const DEFINITIONS = {
  exchanges: [
    { vhost: "shop", name: "events", type: "topic", durable: true },
    { vhost: "shop", name: "jobs", type: "fanout", durable: true, internal: true },
    { vhost: "/", name: MARKUP, type: "direct", durable: true, arguments: { [MARKUP]: MARKUP } },
  ],
  queues: [
    { vhost: "shop", name: "mail@eu", durable: true, arguments: { "x-message-ttl": 60_000 } },
    { vhost: "shop", name: "jobs", durable: true },
    { vhost: "/", name: MARKUP, durable: true },
  ],
  bindings: [
    bind("events", "mail@eu", "order.#"),
    bind("events", "jobs", "job.*"),
    bind("events", "jobs", "other.*", { destination_type: "exchange" }),
    bind(MARKUP, MARKUP, MARKUP, { vhost: "/" }),
  ],
};

const fixture = useFixture(async (server) => {
  const file = join(directory, "definitions.json");
  writeFileSync(file, JSON.stringify(DEFINITIONS));
  await run(["amqp", "import", file], server.env);
  await server.publish("shop/jobs", [{ value: "one" }, { value: "two" }]);
});

test("exchanges, bindings and queues are listed and searched", async (t) => {
  const page = await fixture.open(t, "amqp");
  await page.getByLabel("Search exchanges").fill("shop");
  await rowsAre(page, ["events shop topic durable 0 0 Publish Delete", "jobs shop fanout durable internal 0 0 Delete"]);

  await page.getByRole("link", { name: "Bindings" }).click();
  await page.getByLabel("Search bindings").fill("jobs");
  await rowsAre(page, ["events job.* jobs queue shop Unbind", "events other.* jobs exchange shop Unbind"]);

  await page.getByLabel("Views").getByRole("link", { name: "Queues" }).click();
  await page.getByLabel("Search queues").fill("shop");
  await rowsAre(page, ["jobs shop durable 2 0 0 Delete", "mail@eu shop durable 0 0 0 Delete"]);
  await page.getByRole("button", { name: "Details of default/shop/mail@eu" }).click();
  await shown(page, "x-message-ttl = 60000");
});

test("a queue's page has only its own bindings, also under a derived topic name", async (t) => {
  const page = await fixture.open(t, "queues/default/shop/jobs?tab=bindings");
  await rowsAre(page, ["events job.* Unbind"]);

  await page.visit("amqp?tab=queues");
  await page.getByRole("link", { name: "mail@eu" }).click();
  await shown(page, "Work group");
  await page.getByRole("link", { name: "Bindings" }).click();
  await rowsAre(page, ["events order.# Unbind"]);
});

test("markup in names, routing keys and arguments stays text", async (t) => {
  const page = await fixture.open(t, "amqp");
  await click(page, `Details of default/default/${MARKUP}`);
  await shown(page, `${MARKUP} = "${MARKUP}"`);
  assert.equal(await page.locator("main img").count(), 0);
  for (const [tab, row] of [
    ["bindings", `${MARKUP} ${MARKUP} ${MARKUP} queue / Unbind`],
    ["queues", `${MARKUP} / durable 0 0 0 Delete`],
  ]) {
    await page.visit(`amqp?tab=${tab}`);
    await page.getByLabel(`Search ${tab}`).fill("<img");
    await rowsAre(page, [row]);
    assert.equal(await page.locator("main img").count(), 0);
  }
});
