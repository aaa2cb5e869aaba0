// An unknown figure is never shown as zero, and a slow item affects only its own row.

import assert from "node:assert/strict";
import { test } from "node:test";

import { shown } from "./support/browser.js";
import { adding, useFixture } from "./support/fixture.js";
import { pathOf } from "./support/server.js";

const SLOW_CACHES = ["a1", "a2", "a3", "a4", "a5", "a6"];

const fixture = useFixture(async (server) => {
  await server.createTopic("orders");
  await server.publish("orders", [{ value: "first" }, { value: "second" }]);
  await server.api("POST", `${pathOf("billing", "groups")}/reset`, { to: "earliest", topics: ["orders"] });
  for (const name of [...SLOW_CACHES, "sessions"]) await server.createTopic(name, { kind: "cache" });
  await server.put("sessions", [{ key: "k", value: "v" }]);
});

const row = (page, hasText) => page.getByRole("row").filter({ hasText });

/** Waits until a row has this text. Whitespace between cells counts as one space. */
const rowShows = (page, pattern) =>
  page.waitForFunction(
    (wanted) => [...document.querySelectorAll("tbody tr")].some((tr) => wanted.test(tr.innerText.replace(/\s+/g, " "))),
    pattern,
  );

/** A group's history, from the lag and the completeness of each sample. */
const history = (samples) =>
  adding({
    items: samples.map(([backlog, is_partial], at) => ({
      time_ms: at * 5000,
      backlog,
      backlog_age_ms: backlog && 60_000,
      is_partial,
    })),
  });

test("a partial sample shows rates and rankings as unknown", async (t) => {
  const page = await fixture.openWith(t, "topics", { activity: adding({ topics: [], groups: [], is_partial: true }) });
  await rowShows(page, /orders .* unknown unknown /);
  await shown(page, "has not sampled them yet");
  await page.visit("overview");
  await page.getByLabel("Largest topics").getByText("Unknown").waitFor();
});

test("a complete sample shows an idle topic's rates as zero", async (t) => {
  const page = await fixture.openWith(t, "topics", { activity: adding({ topics: [], is_partial: false }) });
  await rowShows(page, /orders .* 2 0 0 /);
  assert.equal(await page.locator(".notice").count(), 0);
});

test("rows that never load do not hold up the others", async (t) => {
  const page = await fixture.open(t, "settings");
  await page.route(/topics\/a\d\/cache\?/, () => {});
  await page.visit("caches");
  await rowShows(page, /sessions 1 1 1 \d+ B/);
});

test("slow rows load in the end", async (t) => {
  const page = await fixture.open(t, "settings");
  await page.route(/topics\/a\d\/cache\?/, (request) => setTimeout(() => request.continue().catch(() => {}), 700));
  await page.visit("caches");
  for (const name of SLOW_CACHES) await rowShows(page, new RegExp(`${name} 1 1 0 0 B`));
});

test("a group with partial samples is not shown as keeping up", async (t) => {
  const page = await fixture.openWith(t, "groups", { "activity/history": history(Array(3).fill([0, true])) });
  await rowShows(page, /billing .* 2 unknown measuring…/);
});

test("the end of partial samples is not shown as a rising lag", async (t) => {
  const samples = [[0, true], ...Array(3).fill([2, false])];
  const page = await fixture.openWith(t, "groups", { "activity/history": history(samples) });
  await rowShows(page, /billing .* 2 1 min steady/);
});

test("a group without any known lag does not show zero", async (t) => {
  const uncommitted = (group) => ({ ...group, lag: 0, partitions: group.partitions.map(adding({ lag: null })) });
  const page = await fixture.openWith(t, "groups", { [pathOf("billing", "groups")]: uncommitted });
  await rowShows(page, /billing .* – – unknown/);
});

/** A group with one more partition, which has no committed offset. */
const withUncommitted = (lag, high_watermark) => (group) => {
  const known = { ...group.partitions[0], lag };
  return { ...group, lag, partitions: [known, { ...known, partition: 1, committed: null, high_watermark, lag: null }] };
};

for (const [name, change, expected] of [
  ["a lag that lacks a partition is a lower bound", withUncommitted(2, 9), /billing .* ≥ 2 /],
  ["a lag of zero that lacks a partition is unknown", withUncommitted(0, 9), /billing .* unknown unknown unknown/],
  ["an empty partition without an offset has no lag", withUncommitted(0, 0), /billing .* 0 0 ms keeping up/],
])
  test(name, async (t) => {
    await rowShows(await fixture.openWith(t, "groups", { [pathOf("billing", "groups")]: change }), expected);
  });

test("a lag whose age is not measured yet is not shown as keeping up", async (t) => {
  const items = [0, 5000, 10_000].map((time_ms) => ({ time_ms, backlog: 2, backlog_age_ms: 0, is_partial: false }));
  const page = await fixture.openWith(t, "groups", { "activity/history": adding({ items }) });
  await rowShows(page, /billing .* 2 unknown steady/);
});

test("a listing of groups says that it lacks a coordinator", async (t) => {
  const page = await fixture.openWith(t, "groups", { groups: adding({ unavailable_coordinators: [3] }) });
  for (const route of ["groups", "topics/orders?tab=groups"]) {
    await page.visit(route);
    await shown(page, "1 group coordinator did not respond");
    await row(page, "billing").waitFor();
  }
});

test("a cache's totals without a partition are lower bounds", async (t) => {
  const partial = adding({ unavailable_partitions: [1] });
  const changes = Object.fromEntries(["a1", "sessions"].map((name) => [`${pathOf(name)}/cache`, partial]));
  const page = await fixture.openWith(t, "caches", changes);
  await rowShows(page, /a1 1 1 unknown unknown/);
  await rowShows(page, /sessions 1 1 ≥ 1 ≥ \d+ B/);
  await page.visit("caches/sessions");
  await page.locator(".tile", { hasText: "Keys≥ 1" }).waitFor();
});

test("traffic between zones without a node is a lower bound", async (t) => {
  const crossing = adding({ cross_zone_bytes: { replication: 1024 } });
  const traffic = ({ items }) => ({ items: items.map(crossing), unavailable_nodes: [2] });
  await rowShows(await fixture.openWith(t, "cluster", { traffic }), /Replication unknown ≥ 1 KiB/);
});
