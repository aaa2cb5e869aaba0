// A listing shows what the available partitions and nodes have, says what it lacks, and never claims to be empty.

import assert from "node:assert/strict";
import { test } from "node:test";

import { click, fillDialog, notified, shown, stated } from "./support/browser.js";
import { adding, at, useFixture } from "./support/fixture.js";
import { pathOf, startCluster, until } from "./support/server.js";

const PARTITIONS = [0, 1, 2];
const JOBS = pathOf("jobs");

const fixture = useFixture(async (server) => {
  await server.createTopic("failed", { kind: "queue" });
  await server.createTopic("jobs", { kind: "queue", partitions: 2, settings: { dead_letter: "failed" } });
  await server.publish("jobs", [{ value: "first" }, { value: "second" }]);
  await server.reject("jobs", 2);
  await server.createTopic("orders");
  await server.publish("orders", [{ value: "first" }]);
  for (const group of ["audit", "billing"])
    await server.api("POST", `${pathOf(group, "groups")}/reset`, { to: "earliest", topics: ["orders"] });
  await server.createTopic("sessions", { kind: "cache", partitions: 2 });
});

const lacking = (fields) => adding({ items: [], ...fields });
const text = (page, wanted) => page.locator("main").getByText(wanted).first().waitFor();
const noPartition = lacking({ unavailable_partitions: [0, 1] });
const noCoordinator = lacking({ unavailable_coordinators: [0, 1] });
const noPartitionOf = (topic) => lacking({ unavailable_partitions: { [`default/default/${topic}`]: [0] } });

for (const [route, path, change, cause] of [
  ["caches/sessions", `${pathOf("sessions")}/cache/keys`, noPartition, "partitions 0, 1 did not respond"],
  ["queues/jobs", `${JOBS}/groups/default/messages`, noPartitionOf("jobs"), "partition 0 of jobs did not respond"],
  ["queues/jobs?tab=dead-letters", `${JOBS}/dead-letters`, noPartitionOf("failed"), "partition 0 of failed did not"],
  ["topics/orders", `${pathOf("orders")}/records`, noPartition, "partitions 0, 1 did not respond"],
  ["groups", "groups", noCoordinator, "2 group coordinators did not respond"],
  ["topics/orders?tab=groups", "groups", noCoordinator, "2 group coordinators did not respond"],
  ["connections", "connections", lacking({ total: 0, unavailable_nodes: [2] }), "node 2 did not respond"],
  ["transactions", "transactions", lacking({ unchecked: [{ topic: "orders", partition: 0 }] }), "orders:0 could not"],
])
  test(`${route} is not shown as empty if nothing responds`, async (t) => {
    const page = await fixture.openWith(t, route, { [path]: change });
    await shown(page, `may be missing: ${cause}`);
    assert.match(await page.locator(".empty").innerText(), /^The [a-z ]+ are unknown$/);
    assert.doesNotMatch(await page.locator(".table").innerText(), /\b0\b/);
  });

test("a search that lacks partitions does not rule out matches", async (t) => {
  const changes = { [`${pathOf("orders")}/records/search`]: noPartition };
  const page = await fixture.openWith(t, "topics/orders?tab=search", changes);
  await click(page, "Search");
  await shown(page, "The matches are unknown");
});

test("a cache's keys do not wait for its totals", async (t) => {
  const page = await fixture.open(t, "settings");
  await page.route(at(`${pathOf("sessions")}/cache`), () => {});
  await page.visit("caches/sessions");
  await text(page, "No keys");
});

test("a queue's dead letters do not wait for its counts", async (t) => {
  const page = await fixture.open(t, "settings");
  await page.route(at(`${JOBS}/groups/default`), () => {});
  await page.visit("queues/jobs?tab=dead-letters");
  await text(page, "second");
});

test("a slow group holds up only its own row of a topic's groups", async (t) => {
  const page = await fixture.open(t, "settings");
  await page.route(at(pathOf("audit", "groups")), () => {});
  await page.visit("topics/orders?tab=groups");
  await page.getByRole("row", { name: "billing empty 0 1" }).waitFor();
  await page.getByRole("row", { name: "audit empty 0 Loading" }).waitFor();
});

test("a slow partition does not show the consumers of another", async (t) => {
  const page = await fixture.open(t, "queues/jobs?tab=consumers");
  await shown(page, "No consumers");
  await page.route(/consumers\?partition=1/, () => {});
  await page.getByLabel("Partition").selectOption("1");
  await page.getByText("No consumers").waitFor({ state: "detached" });
});

test("a redrive that lacks a partition says so, and moves only the letters that it counted", async (t) => {
  const firstOnly = ({ items }) => ({
    items: items.slice(0, 1),
    more: true,
    unavailable_partitions: { "default/default/failed": [1] },
  });
  const page = await fixture.openWith(t, "queues/jobs?tab=dead-letters", { [`${JOBS}/dead-letters`]: firstOnly });
  await click(page, "Redrive");
  await stated(page, "leaves out an unknown number of dead letters: partition 1 of failed did not respond");
  await page.getByLabel("Include hidden ones").check();
  await fillDialog(page, {}, "Redrive");
  await notified(page, "Redrove 1 message");
  assert.equal((await fixture.server.api("GET", `${JOBS}/dead-letters`)).items.length, 1);
});

test("a purge that lacks a partition does not count zero messages", async (t) => {
  const uncounted = (group) => ({ ...group, counts: { ...group.counts, ready: 0, unavailable_partitions: [1] } });
  const page = await fixture.openWith(t, "queues/jobs", { [`${JOBS}/groups/default`]: uncounted });
  await click(page, "Purge");
  await stated(page, /an unknown number of messages.*partition 1 did not respond/);
});

test("deleting a topic without a leader does not count zero records", async (t) => {
  const leaderless = adding({ leader: null, earliest_offset: null, high_watermark: null, error: "no leader" });
  const partitions = ({ items }) => ({ items: items.map(leaderless) });
  const page = await fixture.openWith(t, "topics/orders", { [`${pathOf("orders")}/partitions`]: partitions });
  await click(page, "Delete");
  await stated(page, "an unknown number of records");
});

test("the cluster page says what it does not know of a node", async (t) => {
  const page = await fixture.openWith(t, "cluster", {
    nodes: ({ items }) => ({ items: items.map(adding({ leads: 0, unknown_leaders: 2 })) }),
    traffic: adding({ unavailable_nodes: [2] }),
  });
  for (const card of ["Disk and memory", "Load by shard"])
    await page.getByLabel(card).getByText("leave out unavailable node 2").waitFor();
  await click(page, "Drain node 1");
  await stated(page, "leadership of all partitions that it leads");
});

test("pages work while a partition has no leader", async (t) => {
  const servers = await startCluster(["public", "public", "public"]);
  const [first] = servers;
  await until("the features", async () => (await first.api("GET", "cluster")).features.length);
  await first.barrier();
  const spread = { partitions: PARTITIONS.length, replication_factor: 1 };
  await first.createTopic("spread-cache", { kind: "cache", ...spread });
  await first.createTopic("spread-queue", { kind: "queue", ...spread });
  await first.createTopic("lone-cache", { kind: "cache", replication_factor: 1 });
  await first.put(
    "spread-cache",
    Array.from({ length: 30 }, (_, n) => ({ key: `key-${n}`, value: "v" })),
  );
  await first.publish(
    "spread-queue",
    PARTITIONS.map((partition) => ({ partition, value: `job-${partition}` })),
  );
  const leadersOf = async (name) => (await first.api("GET", pathOf(name))).partitions.map((one) => one.leader);
  await first.put("lone-cache", [{ key: "k", value: "v" }]);
  const [victim] = await leadersOf("lone-cache");
  const [lostKeys, lostJobs] = await Promise.all(
    ["spread-cache", "spread-queue"].map(async (name) => (await leadersOf(name)).indexOf(victim)),
  );
  await servers[victim - 1].stop();

  const open = (route) => fixture.open(t, route, { server: servers[victim % servers.length], key: first.key });
  const [spreadCache, loneCache, spreadQueue, loneTopic] = await Promise.all(
    ["caches/spread-cache", "caches/lone-cache", "queues/spread-queue", "topics/lone-cache"].map(open),
  );
  await shown(spreadCache, `Keys may be missing: partition ${lostKeys} did not respond`);
  await text(spreadCache, /^key-\d+$/);
  await shown(loneCache, "The keys are unknown");
  await shown(loneCache, "in 1 partition");
  await shown(spreadQueue, `partition ${lostJobs} of spread-queue did not respond`);
  assert.equal(await spreadQueue.getByText(/^job-\d$/).count(), 2);
  await loneTopic.getByTitle(`Node ${victim}: state unknown`).waitFor();
});
