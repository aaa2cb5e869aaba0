// Topics, records, queues and consumer groups, on a broker in development mode.

import assert from "node:assert/strict";
import { test } from "node:test";

import { click, fillDialog, notified, shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { pathOf, until } from "./support/server.js";

const fixture = useFixture();
const values = (page) => page.locator("td.fill").allInnerTexts();
const tile = (page, label) =>
  page
    .locator(".tile", { has: page.getByText(label, { exact: true }) })
    .locator(".value")
    .innerText();
const listed = (page, expected) => until(expected.join(), async () => String(await values(page)) === String(expected));

test("a topic is created, published to, browsed, changed and deleted", async (t) => {
  const page = await fixture.open(t, "topics", { expected: /status of 400/ });
  await click(page, "Create topic");
  await fillDialog(page, { Name: "orders", Partitions: "2", Settings: "retention_ms=soon" }, "Create");
  assert.match(await page.getByRole("alert").innerText(), /retention_ms/i);
  await fillDialog(page, { Settings: "retention_ms=2d" }, "Create");
  await shown(page, "No messages");

  await click(page, "Publish");
  const value = '{"id":12345678901234567890,"tags":[],"note":"a, \\"b\\": {c}"}';
  await fillDialog(page, { Key: "k1", Value: value, Partition: "1", Headers: "trace=a=b" }, "Publish");
  await click(page, "Details of 1:0");
  assert.equal(
    await page.locator("pre").innerText(),
    '{\n  "id": 12345678901234567890,\n  "tags": [],\n  "note": "a, \\"b\\": {c}"\n}',
  );
  const [record] = (await fixture.server.api("GET", `${pathOf("orders")}/records`)).items;
  assert.deepEqual([record.key, record.value, record.headers], ["k1", value, [{ name: "trace", value: "a=b" }]]);

  await click(page, "Publish");
  await fillDialog(page, { Value: "/wBB", Format: "Base64", Partition: "0" }, "Publish");
  await click(page, "Details of 0:0");
  assert.match(await page.locator("pre.hex").innerText(), /^0000 {2}ff 00 41 +\.\.A$/);

  await page.getByRole("link", { name: "Partitions" }).click();
  await click(page, "Add partitions");
  await fillDialog(page, { "New total": "3" }, "Add");
  await notified(page, "orders has 3 partitions");
  await page.getByLabel("Views").getByRole("link", { name: "Settings" }).click();
  await click(page, "Edit retention_ms");
  await fillDialog(page, { Value: "3d" }, "Save");
  await notified(page, "Saved");
  const topic = await fixture.server.api("GET", pathOf("orders"));
  assert.deepEqual(
    [topic.partitions.length, topic.settings.find((one) => one.name === "retention_ms").value],
    [3, "3d"],
  );

  await click(page, "Delete");
  await fillDialog(page, { "Type orders to confirm": "order" }, "Delete topic");
  assert.match(await page.getByRole("alert").innerText(), /does not match/);
  await fillDialog(page, { "Type orders to confirm": "orders" }, "Delete topic");
  await shown(page, "Create topic");
  await assert.rejects(fixture.server.api("GET", pathOf("orders")), /404/);
});

test("the browser starts at the newest record, the oldest, an offset or a time", async (t) => {
  await fixture.server.createTopic("history", { partitions: 2 });
  const at = (minute) => Date.UTC(2030, 0, 1, 0, minute);
  await fixture.server.publish(
    "history",
    [0, 1, 2].map((n) => ({ value: `v${n}`, partition: 0, timestamp_ms: at(n) })),
  );
  const page = await fixture.open(t, "topics/history", { timezoneId: "UTC" });
  await listed(page, ["v2", "v1", "v0"]);
  await page.getByLabel("From").selectOption("Oldest");
  await listed(page, ["v0", "v1", "v2"]);
  await page.getByLabel("Partition", { exact: true }).selectOption("1");
  await shown(page, "No messages");
  await page.getByLabel("Partition", { exact: true }).selectOption("0");
  await page.getByLabel("From").selectOption("Time");
  await page.getByLabel("Start time").fill("2030-01-01T00:01");
  await listed(page, ["v1", "v2"]);
  await page.getByLabel("From").selectOption("Offset");
  await page.getByLabel("Start offset").fill("2");
  await page.keyboard.press("Enter");
  await listed(page, ["v2"]);
  await fixture.server.publish("history", [{ value: "v3", partition: 0 }]);
  await click(page, "Load following");
  await listed(page, ["v3"]);
});

test("the live tail adds records, and keeps input, focus, selection and expanded rows", async (t) => {
  await fixture.server.createTopic("tailed", { partitions: 3 });
  await fixture.server.publish("tailed", [{ value: "entry one", partition: 0 }]);
  const page = await fixture.open(t, "topics/tailed");
  await click(page, "Details of 0:0");
  await click(page, "Live tail");
  const filter = page.getByRole("searchbox");
  await filter.fill("entry");
  await fixture.server.publish("tailed", [
    { value: "entry two", partition: 2 },
    { value: "other", partition: 1 },
  ]);
  await listed(page, ["entry two", "entry one"]);
  assert.deepEqual(await filter.evaluate((input) => [input.value, document.activeElement === input]), ["entry", true]);

  await page.locator("pre").selectText();
  await fixture.server.publish(
    "tailed",
    Array.from({ length: 700 }, (_, n) => ({ value: n < 699 ? "filler" : "entry last", partition: 1 })),
  );
  await listed(page, ["entry last", "entry two", "entry one"]);
  assert.equal(await page.evaluate(() => getSelection().toString()), "entry one");
  await shown(page, "skipped some");
});

test("dead letters are redriven, and a queue is paused, resumed and purged", async (t) => {
  const { server } = fixture;
  await server.createTopic("failed", { kind: "queue" });
  await server.createTopic("jobs", { kind: "queue", settings: { dead_letter: "failed" } });
  await server.publish("jobs", [{ value: "first" }, { value: "second" }]);
  await server.reject("jobs", 2);
  const group = () => server.api("GET", `${pathOf("jobs")}/groups/default`);

  const page = await fixture.open(t, "queues");
  await page.getByRole("link", { name: "jobs" }).click();
  await page.getByRole("link", { name: "Dead letters" }).click();
  await listed(page, ["first", "second"]);
  await click(page, "Redrive");
  await fillDialog(page, {}, "Redrive");
  await notified(page, "Redrove 2 messages");
  await shown(page, "No dead letters");
  await page.getByRole("link", { name: "Messages" }).click();
  await listed(page, ["first", "second"]);
  await until("two ready messages", async () => (await tile(page, "Ready")) === "2");

  await click(page, "Pause");
  await notified(page, "Paused");
  assert.equal((await group()).paused, true);
  await click(page, "Resume");
  await notified(page, "Resumed");
  await click(page, "Purge");
  await fillDialog(page, {}, "Cancel");
  assert.deepEqual(await group().then(({ paused, counts }) => [paused, counts.ready]), [false, 2]);
  await click(page, "Purge");
  await fillDialog(page, {}, "Purge");
  await shown(page, "No unsettled messages");
});

test("a consumer group shows its lag, and is reset", async (t) => {
  const { server } = fixture;
  await server.createTopic("events");
  await server.publish("events", [{ value: "a" }, { value: "b" }, { value: "c" }]);
  await server.api("POST", `${pathOf("audit", "groups")}/reset`, { to: "earliest", topics: ["events"] });
  const page = await fixture.open(t, "groups");
  await page.getByRole("link", { name: "audit" }).click();
  assert.equal(await tile(page, "Lag"), "3");
  await click(page, "Reset offsets");
  await fillDialog(page, { "Reset to": "An offset", Offset: "2" }, "Reset");
  await until("a lag of 1", async () => (await tile(page, "Lag")) === "1");
});

test("a long list is paged and searched, and only its visible rows are described", async (t) => {
  const names = Array.from({ length: 30 }, (_, n) => `many/all/t${String(n).padStart(2, "0")}`);
  await Promise.all(names.map((name) => fixture.server.createTopic(name)));
  const page = await fixture.open(t, "groups");
  const described = [];
  page.on("request", (request) => described.push(request.url().split("/").at(-1)));
  await page.visit("topics");
  await page.getByRole("searchbox").fill("many/");
  await shown(page, "1–25 of 30");
  assert.deepEqual([described.includes("t24"), described.includes("t25")], [true, false]);
  await click(page, "Next");
  await shown(page, "26–30 of 30");
  assert.deepEqual(await page.locator("a.name").allInnerTexts(), names.slice(25));
});
