// Compacted streams: their settings, tombstones and removed offsets.

import assert from "node:assert/strict";
import { test } from "node:test";

import { click, fillDialog, notified, shown, stated } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { pathOf, until } from "./support/server.js";

const fixture = useFixture();
const stored = async (name) => (await fixture.server.api("GET", `${pathOf(name)}/records`)).items;
const listed = (page, cells, expected) =>
  until(expected.join(), async () => String(await page.locator(cells).allInnerTexts()) === String(expected));

test("a compacted stream is created, gets a tombstone and changes its cleanup", async (t) => {
  const page = await fixture.open(t, "topics");
  await click(page, "Create topic");
  await fillDialog(page, { Name: "prices", Cleanup: "compact,delete" }, "Create");
  await shown(page, "Compacted stream");
  await fixture.server.publish("prices", [
    { key: "a", value: "" },
    { key: "b", value_base64: "/w==" },
  ]);

  await click(page, "Publish");
  await page.getByLabel("Value", { exact: true }).fill("discarded");
  await page.getByLabel("Tombstone").check();
  await fillDialog(page, { Key: "a", Format: "JSON" }, "Publish");
  await listed(page, "td.fill", ["tombstone", "binary ff", "empty"]);
  const { key, value } = (await stored("prices")).at(-1);
  assert.deepEqual([key, value], ["a", null]);

  await page.getByLabel("Views").getByRole("link", { name: "Settings" }).click();
  await shown(page, "compact,delete");
  await click(page, "Edit cleanup");
  await fillDialog(page, { Value: "delete" }, "Save");
  await notified(page, "Saved");
  await page.getByRole("link", { name: "Messages" }).click();
  await listed(page, "td.fill", ["null", "binary ff", "empty"]);
});

test("a cleanup that was chosen for a stream does not apply to a queue", async (t) => {
  const page = await fixture.open(t, "topics");
  await click(page, "Create topic");
  await fillDialog(page, { Name: "jobs", Cleanup: "compact", Kind: "Queue" }, "Create");
  await notified(page, "Created jobs");
});

test("the browser marks removed offsets, and record counts are upper bounds", async (t) => {
  const settings = { cleanup: "compact", segment_ms: "100ms", min_dirty_ratio: "0" };
  await fixture.server.createTopic("stock", { partitions: 2, settings });
  await fixture.server.publish(
    "stock",
    ["abbbbc", "xyz"].flatMap((keys, partition) => [...keys].map((key, n) => ({ key, value: key + n, partition }))),
  );
  await until("compaction", async () => (await stored("stock")).length === 6);

  const page = await fixture.open(t, "topics/stock");
  const marked = "td:has(small)";
  await listed(page, marked, ["4\nafter 3 removed"]);
  await shown(page, "start from Oldest to see every key");
  await page.getByLabel("From").selectOption("Offset");
  await listed(page, "td.fill", ["a0", "b4", "c5"]);
  await listed(page, marked, ["4\nafter 3 removed"]);
  await page.getByLabel("Start offset").fill("2");
  await page.keyboard.press("Enter");
  await listed(page, "td.fill", ["b4", "c5"]);

  const { items } = await fixture.server.api("GET", `${pathOf("stock")}/records/search?key=b`);
  assert.deepEqual([items.length, items[0].offset], [1, 4]);

  await shown(page, "≤ 9");
  await click(page, "Delete");
  await stated(page, "deletes at most 9 records");
  await page.visit("topics");
  await page.getByRole("row", { name: /stock.*≤ 9/ }).waitFor();
});
