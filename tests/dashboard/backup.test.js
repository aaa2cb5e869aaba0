// The backup cards. Most tests replace the status in the broker's response, because its states need a failing store.

import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { click, notified } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { directory, run, startServer } from "./support/server.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const NO_POINT = {
  enabled: true,
  last_point: null,
  last_point_ms: null,
  age_ms: null,
  cache_age_ms: null,
  overdue: false,
  error: null,
  pending_partitions: 0,
  held: 0,
  held_topics: [],
  restore: null,
};
const POINT = { ...NO_POINT, last_point: "00000000000000ab-7", last_point_ms: 1_700_000_000_000, age_ms: 42_000 };

const fixture = useFixture();

/** Opens the cluster page. `show` waits until its backup card has a text, given this status. */
async function openCard(t, options) {
  const page = await fixture.open(t, "topics", { key: fixture.server.key, ...options });
  const cluster = await fixture.server.api("GET", "cluster");
  await page.route("**/v1/backups", (route) => route.fulfill({ json: { items: [] } }));
  const card = page.getByRole("region", { name: "Backup", exact: true });
  async function show(backup, hasText) {
    await page.visit("topics");
    await card.waitFor({ state: "detached" });
    await page.route("**/v1/cluster", (route) => route.fulfill({ json: { ...cluster, backup } }));
    await page.visit("cluster");
    await card.filter({ hasText }).waitFor();
    return card.innerText();
  }
  return { page, card, show };
}

test("a broker without a store shows that backups are off", async (t) => {
  const { page, card } = await openCard(t);
  await page.visit("cluster");
  await card.getByText("Backups are off").waitFor();
});

test("the age of the last point is shown only while it is known", async (t) => {
  const { page, card, show } = await openCard(t, { expected: /net::ERR_/ });
  assert.doesNotMatch(await show(NO_POINT, "none yet"), /\d/);
  assert.doesNotMatch(await show({ ...POINT, age_ms: null }, "age unknown"), / old/);
  assert.doesNotMatch(await show(POINT, "42 s old"), /overdue/);

  await page.route("**/v1/cluster", (route) => route.abort());
  await card.getByText("Unknown", { exact: true }).waitFor();
  assert.doesNotMatch(await card.innerText(), / old/);
});

test("an overdue backup, its error, a restore and held topics are shown as text", async (t) => {
  const { card, show } = await openCard(t, { width: 390 });
  const restore = {
    point: POINT.last_point,
    topic: "default/default/orders",
    name: "default/default/copy",
    done: false,
    failed: false,
    partitions: 4,
    restored_partitions: 1,
    bytes: 4096,
    restored_bytes: 1024,
    error: MARKUP,
    notes: [MARKUP],
  };
  const held = { held: 3, held_topics: ["default/default/copy", MARKUP] };
  const text = await show({ ...POINT, ...held, age_ms: 900_000, overdue: true, error: MARKUP, restore }, "overdue");
  for (const part of ["15 min old", "running", "topic orders as copy", "1 of 4 partitions", "3 topics", "and 1 more"])
    assert.ok(text.includes(part), `${part} is missing from ${text}`);
  assert.equal(await card.getByRole("alert").innerText(), MARKUP);
  assert.equal(text.split(MARKUP).length - 1, 4);
  assert.equal(await card.locator("img").count(), 0);
  assert.ok(await card.evaluate((element) => element.scrollWidth <= element.clientWidth));
});

test("a backup point is created and listed, also if it outlasts a request", async (t) => {
  const [store, key] = ["store", "backup.key"].map((name) => join(directory, name));
  mkdirSync(store);
  await run(["backup", "key", "--file", key]);
  const settings = { object_store_url: `file://${store}`, object_store_key_file: key };
  const server = await startServer({ shards_count: 1, journal_file_bytes: "8MiB", ...settings });
  const page = await fixture.open(t, "cluster", { server });
  await page.route("**/v1/backups", (route) => {
    const body = route.request().postDataJSON();
    return route.continue(body && !body.job ? { postData: { wait_ms: 0 } } : {});
  });
  await click(page, "Create point");
  await notified(page, "Created the point");
  const [id] = (await page.getByRole("row", { name: "manual" }).innerText()).split(/\s/);
  assert.ok((await run(["backup", "list"], server.env)).includes(id));
});
