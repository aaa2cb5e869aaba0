// Records that name a schema in a registry, which is a mock.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, test } from "node:test";

import { click, shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { startServer, until } from "./support/server.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const fields = [
  { name: "note", type: "string" },
  { name: "due", type: { type: "int", logicalType: "date" } },
];
const SCHEMAS = {
  "/schemas/ids/1": "string",
  "/schemas/ids/2": { type: "record", name: "shop.Order", fields },
};
const registry = createServer(({ url }, response) => {
  response.statusCode = url in SCHEMAS ? 200 : 404;
  response.end(JSON.stringify({ schema: JSON.stringify(SCHEMAS[url]) }));
});
after(() => registry.close().closeAllConnections());

const fixture = useFixture(undefined, async () => {
  await once(registry.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${registry.address().port}`;
  return startServer({ shards_count: 1, schema_registry_url: url, schema_registry_timeout: "30s" });
});

const string = (text) => [2 * text.length, ...Buffer.from(text)];
const framed = (id, ...body) => Buffer.from([0, 0, 0, 0, id, ...body]).toString("base64");

test("decoded records are shown as text, and the others as bytes with the reason", async (t) => {
  const order = { key_base64: framed(1, ...string("ann")), value_base64: framed(2, ...string(MARKUP), 2) };
  const json = JSON.stringify({ note: MARKUP, due: "1970-01-02" });
  const listed = (page, expected) =>
    until(expected.join(), async () => String(await page.locator("td.fill").allInnerTexts()) === String(expected));
  await fixture.server.createTopic("orders");
  await fixture.server.publish("orders", [order, { value_base64: framed(9, 65) }]);

  const page = await fixture.open(t, "topics/orders");
  await listed(page, ["not decoded binary 00 00 00 00 09 41", json]);
  await click(page, "Details of 0:1");
  await shown(page, "The value is not decoded with schema 9: the schema registry does not have this schema");
  await click(page, "Details of 0:0");
  await shown(page, "shop.Order, schema 2");
  await shown(page, "Avro, schema 1");
  assert.equal(await page.locator(".json-string").first().innerText(), `"${MARKUP}"`);
  await page.getByText("Stored bytes").click();
  await shown(page, "0000  00 00 00 00 02");
  assert.equal(await page.locator("main img").count(), 0);
  await page.getByRole("searchbox").fill("1970-01-02");
  await listed(page, [json]);

  await fixture.server.createTopic("jobs-dead", { kind: "queue" });
  await fixture.server.createTopic("jobs", { kind: "queue", settings: { dead_letter: "jobs-dead" } });
  await fixture.server.publish("jobs", [order, order]);
  await fixture.server.reject("jobs", 1);
  await page.visit("queues/jobs");
  await listed(page, [json]);
  await page.getByLabel("Views").getByRole("link", { name: "Dead letters" }).click();
  await shown(page, "no such user");
  await listed(page, [json]);
});
