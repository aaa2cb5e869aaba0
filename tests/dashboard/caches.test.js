// Caches: the list, the key browser and the forms that change keys.

import assert from "node:assert/strict";
import { test } from "node:test";

import { click, fillDialog, notified, shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { pathOf, until } from "./support/server.js";

const fixture = useFixture();
const open = (t, route, options) => fixture.open(t, route, { key: fixture.server.key, ...options });
const keys = (page) => page.locator("td.fill").allInnerTexts();
const listed = (page, expected) => until(expected.join(), async () => String(await keys(page)) === String(expected));
const stored = async (name, body) => (await fixture.server.api("POST", `${pathOf(name)}/cache/get`, body)).items[0];
const buttons = (page) => page.locator("main").getByRole("button").allInnerTexts();

async function createCache(name, entries, options) {
  await fixture.server.createTopic(name, { kind: "cache", ...options });
  await fixture.server.put(name, entries);
}

test("a cache is created, and a key is put, edited, given a TTL and deleted", async (t) => {
  const key = "user:1 & ?=+%/é";
  const entry = () => stored("profiles", { keys: [key] });
  const page = await open(t, "caches");
  await click(page, "Create cache");
  await fillDialog(page, { Name: "profiles", Partitions: "2", Settings: "max_bytes=8MiB" }, "Create");
  await shown(page, "No keys");
  await shown(page, "8MiB");

  await click(page, "Put key");
  await fillDialog(page, { Key: key, Value: '{"id":1}', "TTL (s)": "7200" }, "Put");
  await click(page, `Details of "${key}"`);
  assert.equal(await page.locator("pre").innerText(), '{\n  "id": 1\n}');

  await click(page, "Edit");
  await fillDialog(page, { Value: "two\nlines" }, "Save");
  await shown(page, "two\nlines");
  const edited = await entry();
  assert.equal(edited.value, "two\nlines");
  assert.ok(edited.ttl_ms > 7_000_000 && edited.ttl_ms <= 7_200_000, "an edit keeps the TTL");

  await click(page, "Set TTL");
  await fillDialog(page, { "TTL (s)": "" }, "Save");
  await notified(page, "Removed the TTL");
  assert.equal((await entry()).ttl_ms, null);
  await click(page, "Set TTL");
  await fillDialog(page, { "TTL (s)": "864000" }, "Save");
  await shown(page, "10 d");

  await page.getByRole("link", { name: "‹ Caches" }).click();
  await shown(page, "Create cache");
  const { bytes } = await fixture.server.api("GET", `${pathOf("profiles")}/cache`);
  await page
    .getByRole("row", { name: `profiles 2 1 1 ${bytes} B` })
    .getByRole("link")
    .click();
  await click(page, `Details of "${key}"`);
  await click(page, "Delete");
  await click(page, "Delete key");
  await shown(page, "No keys");
  assert.equal(await entry(), null);
});

test("a form overwrites no change that the user has not seen", async (t) => {
  await createCache("contended", [{ key: "k", value: "first" }]);
  const value = async () => (await stored("contended", { keys: ["k"] })).value;
  const page = await open(t, "caches/contended", { expected: /status of 412/ });
  await click(page, 'Details of "k"');
  for (const [action, submit] of [
    ["Edit", "Save"],
    ["Delete", "Delete key"],
  ]) {
    await click(page, action);
    await fixture.server.put("contended", [{ key: "k", value: `during ${action}` }]);
    await click(page, submit);
    assert.match(await page.getByRole("alert").innerText(), /changed after you opened/);
    await click(page, "Cancel");
    await shown(page, `during ${action}`);
  }
  await click(page, "Put key");
  await fillDialog(page, { Key: "k", Value: "replaced" }, "Put");
  assert.match(await page.getByRole("alert").innerText(), /already exists/);
  assert.equal(await value(), "during Delete");
  await page.getByLabel("Replace the key if it exists").check();
  await click(page.getByRole("dialog"), "Put");
  await notified(page, "Saved");
  assert.equal(await value(), "replaced");
});

test("keys are loaded in parts, and found by prefix", async (t) => {
  const entries = Array.from({ length: 260 }, (_, at) => ({ key: `item:${at}`, value: "v" }));
  await createCache("many", [...entries, { key: "a&b*", value: "v" }, { key: "a&bc", value: "v" }], { partitions: 3 });
  const page = await open(t, "caches/many");
  const note = () => page.locator(".table footer > .muted").innerText();
  await shown(page, "the scan is incomplete");
  for (let before; (before = await note()).includes("incomplete");) {
    await click(page, "Load more");
    await until("more keys", async () => (await note()) !== before);
  }
  assert.equal(await note(), "262 keys loaded");
  for (const [prefix, expected] of [
    ["a&b*", ["a&b*"]],
    ["item:25", ["item:25", ...Array.from({ length: 10 }, (_, at) => `item:25${at}`)]],
    ["missing", []],
  ]) {
    await page.getByLabel("Key prefix").fill(prefix);
    await page.keyboard.press("Enter");
    await listed(page, expected);
  }
  await shown(page, "No keys");
});

test("binary, empty and large entries are shown, and saved unchanged", async (t) => {
  const cases = [
    ["/wA=", { key_base64: "/wA=", value_base64: "/wBB" }, "ff 00 41"],
    ['""', { key: "", value: "\nleading line" }, "leading line"],
    ['"crlf"', { key: "crlf", value: "é\r\nb" }, "é"],
    ['"large"', { key: "large", value: "é".repeat(100_000) }, "first 32 KiB of 195 KiB"],
  ];
  await createCache(
    "odd",
    cases.map(([, entry]) => entry),
  );
  const page = await open(t, "caches/odd", { width: 390 });
  for (const [label, { key, key_base64 }, text] of cases) {
    const entry = () => stored("odd", key_base64 ? { keys_base64: [key_base64] } : { keys: [key] });
    const before = await entry();
    await click(page, `Details of ${label}`);
    await shown(page, text);
    assert.ok((await page.locator("pre").innerText()).length <= 16 << 10);
    await click(page, "Edit");
    await click(page, "Save");
    await notified(page, `Saved ${label}`);
    const after = await entry();
    assert.deepEqual(after, { ...before, version: after.version });
    await page
      .locator("dd", { hasText: new RegExp(`^${after.version}$`) })
      .last()
      .waitFor();
    await click(page, "Delete");
    await click(page, "Delete key");
    await notified(page, `Deleted ${label}`);
    await page.locator(".expansion").waitFor({ state: "detached" });
  }
  await shown(page, "No keys");
});

test("a key that is gone when it is opened says so", async (t) => {
  await createCache("fleeting", [{ key: "k", value: "v" }]);
  const page = await open(t, "caches/fleeting");
  await listed(page, ["k"]);
  await fixture.server.api("DELETE", `${pathOf("fleeting")}/cache/entry?key=k`);
  await click(page, 'Details of "k"');
  await shown(page, "no longer exists");
});

test("a cache's topic page offers no records, publishing or further partitions", async (t) => {
  await createCache("plain", [{ key: "k", value: "v" }]);
  const page = await open(t, "topics/plain?tab=messages");
  await shown(page, "in sync");
  const views = await page.getByLabel("Views").getByRole("link").allInnerTexts();
  assert.deepEqual(views, ["Partitions", "Activity", "Settings"]);
  assert.doesNotMatch(await page.locator("main").innerText(), /Publish|Work groups|Add partitions|Records|offset/i);
  await page.getByRole("link", { name: "Keys" }).click();
  await listed(page, ["k"]);
});

test("the page offers only what the grants allow", async (t) => {
  await createCache("guarded", [{ key: "k", value: "secret" }]);
  const keyFor = async (name) =>
    (await fixture.server.api("POST", "api-keys", { name, grants: [`${name}:topic:guarded`] })).api_key;

  const reader = await open(t, "caches/guarded", { key: await keyFor("subscribe") });
  await click(reader, 'Details of "k"');
  await shown(reader, "secret");
  assert.doesNotMatch(String(await buttons(reader)), /Put|Edit|Set TTL|Delete/);

  const writer = await open(t, "caches/guarded", { key: await keyFor("publish") });
  await shown(writer, "Keys are hidden");
  await click(writer, "Put key");
  await fillDialog(writer, { Key: "new", Value: "v" }, "Put");
  await notified(writer, "Saved");
  assert.equal((await stored("guarded", { keys: ["new"] })).value, "v");
});

test("a Deny rule from the form hides what it forbids", async (t) => {
  await createCache("denied", [{ key: "k", value: "secret" }]);
  const grants = ["manage:namespace:default/default"];
  const { api_key: key } = await fixture.server.api("POST", "api-keys", { name: "restricted", grants });
  const admin = await open(t, "access?tab=keys", { key: fixture.server.key });
  await click(admin, "Grants of restricted");
  await click(admin, "Add grant");
  await fillDialog(admin, { "Permission of grant 2": "Deny subscribing", "Target topic of grant 2": "denied" }, "Save");
  await notified(admin, "Saved");
  await shown(await open(t, "caches/denied", { key }), "Keys are hidden");
});
