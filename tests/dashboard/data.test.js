// Topics, records, queues and consumer groups, on a broker in development mode.

import assert from "node:assert/strict";
import { test } from "node:test";

import { lagTrend } from "../../crates/http/dashboard/lib/lag.js";
import { click, fillDialog, notified, shown, stated } from "./support/browser.js";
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
  await stated(page, "deletes 2 records");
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

test("browsing from a time merges the partitions, and the filter states its reach", async (t) => {
  await fixture.server.createTopic("merged", { partitions: 4 });
  const start = Date.UTC(2030, 0, 1);
  const all = Array.from({ length: 400 }, (_, n) => `v${n}`);
  await fixture.server.publish(
    "merged",
    all.map((value, n) => ({ value, partition: n % 3, timestamp_ms: start + n * 1000 })),
  );
  const page = await fixture.open(t, "topics/merged", { timezoneId: "UTC" });
  await page.getByLabel("From").selectOption("Time");
  await page.getByLabel("Start time").fill("2030-01-01T00:01");
  await listed(page, all.slice(60, 85));
  await click(page, "Load following");
  await listed(page, all.slice(160, 185));

  await page.getByRole("searchbox").fill("v59");
  await shown(page, "No match in the messages loaded (100)");
  await page.getByLabel("From").selectOption("Oldest");
  await listed(page, ["v59"]);
  assert.equal(await page.getByRole("searchbox").inputValue(), "v59");
});

test("merged pages of uneven partitions are complete and repeatable", async () => {
  const { server } = fixture;
  await server.createTopic("uneven", { partitions: 12 });
  const times = Array.from({ length: 90 }, (_, n) => Date.UTC(2030, 0, 1) + n);
  await server.publish(
    "uneven",
    times.map((timestamp_ms, n) => ({ value: "v", timestamp_ms, partition: n > 20 && n < 70 ? 3 : (n * n) % 11 })),
  );
  const read = (parameters) => server.api("GET", `${pathOf("uneven")}/records?${new URLSearchParams(parameters)}`);
  let next = "";
  for (let at = 0; at <= 100; at += 20) {
    for (const positions of [next, next]) {
      const page = await read({ order: "time", limit: 20, positions });
      assert.deepEqual(
        page.items.map((one) => one.timestamp_ms),
        times.slice(at, at + 20),
      );
      next = page.next;
    }
  }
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
  await page.getByRole("searchbox").fill("first");
  await click(page, "Purge");
  await stated(page, "removes 2 unsettled messages");
  assert.equal(await page.locator("dialog form").evaluate((form) => form.checkValidity()), false);
  await page.getByLabel("Purge the whole work group").check();
  await fillDialog(page, {}, "Purge");
  await shown(page, "No unsettled messages");
});

test("a redrive states its count, and moves hidden dead letters only on request", async (t) => {
  const { server } = fixture;
  await server.createTopic("tasks-failed", { kind: "queue" });
  await server.createTopic("tasks", { kind: "queue", settings: { dead_letter: "tasks-failed" } });
  await server.publish(
    "tasks",
    [1, 2, 3, 4, 5, 6].map((n) => ({ value: `task-${n}` })),
  );
  await server.reject("tasks", 6);
  const path = `${pathOf("tasks")}/dead-letters`;
  const dead = async () => (await server.api("GET", path)).items.map((one) => one.value);
  const all = await dead();
  const page = await fixture.open(t, "queues/tasks?tab=dead-letters");
  const redrive = async (filter, text) => {
    await page.getByRole("searchbox").fill(filter);
    await click(page.locator("main"), "Redrive");
    await stated(page, text);
  };

  await listed(page, all);
  assert.equal(await page.getByTitle("no such user").count(), 6);
  await click(page, "Redrive 0:5");
  await fillDialog(page, {}, "Redrive");
  await listed(page, all.slice(0, 5));

  await redrive(all[4], "redrives 1 dead letter.");
  await fillDialog(page, {}, "Redrive");
  await listed(page, []);
  assert.deepEqual(await dead(), all.slice(0, 4));

  await redrive(all[0], "shows 1 of 4");
  await server.api("POST", `${path}/redrive`, { max: 2 });
  await fillDialog(page, {}, "Redrive");
  await notified(page, "Redrove 0 messages; skipped 1");
  assert.deepEqual(await dead(), all.slice(2, 4));

  await redrive(all[3], "shows 1 of 2");
  await page.getByLabel("Include hidden ones").check();
  await stated(page, "redrives 2 dead letters");
  await fillDialog(page, {}, "Redrive");
  await shown(page, "No dead letters");
});

test("a queue says why a message waits and for how long, and cancels it", async (t) => {
  await fixture.server.createTopic("reminders", { kind: "queue" });
  await fixture.server.publish("reminders", [{ value: "tomorrow", delay_ms: 86_400_000 }, { value: "now" }]);
  const page = await fixture.open(t, "queues/reminders");
  await shown(page, "a delay or a retry backoff has not passed");
  await shown(page, "next in 24 h");
  assert.match(await tile(page, "Oldest"), /^\d/);
  await click(page, "Cancel 0:0");
  await fillDialog(page, {}, "Remove message");
  await notified(page, "Cancelled the message");
  await listed(page, ["now"]);
});

test("a consumer group shows its lag, and is reset", async (t) => {
  const { server } = fixture;
  await server.createTopic("events");
  await server.publish("events", [{ value: "a" }]);
  await server.api("POST", `${pathOf("audit", "groups")}/reset`, { to: "earliest", topics: ["events"] });
  await server.publish("events", [{ value: "b" }, { value: "c" }]);
  const page = await fixture.open(t, "groups");
  await page.getByRole("link", { name: "audit" }).click();
  assert.equal(await tile(page, "Lag"), "3");
  await click(page, "Reset offsets");
  await stated(page, "resets 1 offset.");
  await fillDialog(page, { "Reset to": "An offset", Offset: "2" }, "Reset");
  await until("a lag of 1", async () => (await tile(page, "Lag")) === "1");
  await click(page, "Delete");
  await stated(page, "1 committed offset.");
});

test("a group's offsets in one topic are deleted", async (t) => {
  const { server } = fixture;
  const topics = ["current", "retired"];
  for (const name of topics) {
    await server.createTopic(name);
    await server.publish(name, [{ value: "a" }]);
  }
  await server.api("POST", `${pathOf("moved-on", "groups")}/reset`, { to: "earliest", topics });
  const page = await fixture.open(t, "groups");
  await page.getByRole("link", { name: "moved-on" }).click();
  assert.equal(await tile(page, "Lag"), "2");
  await click(page, "Delete offsets");
  await stated(page, "deletes 1 committed offset.");
  await fillDialog(page, { Topic: "retired" }, "Delete offsets");
  await until("a lag of 1", async () => (await tile(page, "Lag")) === "1");
});

test("the lag trend covers the last minute", () => {
  const trend = (...lags) => lagTrend(lags.map((lag, at) => ({ time: at * 30_000, backlog: lag })));
  assert.deepEqual([trend(9000, 0, 30, 60), trend(120, 60, 0), trend(7, 7, 7)], [1, -2, 0]);
  assert.deepEqual([trend(), trend(5), trend(5, 5)], [undefined, undefined, undefined]);
});

test("a topic lists the groups that read it, with their lag in it", async (t) => {
  const { server } = fixture;
  for (const name of ["clicks", "views"]) {
    await server.createTopic(name);
    await server.publish(name, [{ value: "a" }, { value: "b" }]);
  }
  for (const [name, topics] of Object.entries({ both: ["clicks", "views"], unrelated: ["views"] }))
    await server.api("POST", `${pathOf(name, "groups")}/reset`, { to: "earliest", topics });
  const page = await fixture.open(t, "topics/clicks?tab=groups");
  await shown(page, "Lag in this topic");
  assert.deepEqual(await page.getByRole("cell").allInnerTexts(), ["both", "empty", "0", "2"]);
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

test("a mirror is marked and offers no Publish", async (t) => {
  await fixture.server.createTopic("copied", { settings: { mirror: "source" } });
  const page = await fixture.open(t, "topics/copied");
  await shown(page, "Stream, created");
  assert.equal(await page.getByText("read-only mirror").count(), 1);
  assert.equal(await page.getByRole("button", { name: "Publish" }).count(), 0);
});
