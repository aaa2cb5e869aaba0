// An on-call engineer's tasks, on three nodes under load.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { test } from "node:test";

import { click, fillDialog, notified, shown, stated } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { startProvider } from "./support/provider.js";
import { launch, pathOf, startCluster, until } from "./support/server.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const START = Date.UTC(2030, 0, 1);
const provider = await startProvider();
let servers;

const addProvider = (server, tenant, name) =>
  server.api("PUT", `tenants/${tenant}/identity-providers/${name}`, {
    issuer: `http://${provider.host}/${name}`,
    audience: "dashboard",
    mappings: [{ claim: "groups", value: "shop", role: "readers" }],
  });

async function prepare(server) {
  await until("the features", async () => (await server.api("GET", "cluster")).features.length);
  await server.barrier();
  await server.api("POST", "tenants", { name: "acme" });
  for (const name of ["payments", "orders", "acme/default/stock"]) await server.createTopic(name, { partitions: 3 });
  await server.api("POST", "roles", { name: "acme/readers", grants: ["subscribe:topic:acme/default/*"] });
  await addProvider(server, "acme", "staff");
  const order = (n) => ({
    key: `k${n}`,
    value: n === 7 ? MARKUP : `v${n}`,
    headers: [{ name: "trace", value: `t-${n}` }],
    timestamp_ms: START + n * 1000,
  });
  for (const name of ["orders", "acme/default/stock"]) await server.publish(name, [...Array(900).keys()].map(order));
  await server.api("POST", `${pathOf("stuck", "groups")}/reset`, { to: "earliest", topics: ["payments", "orders"] });
  await server.barrier();
  launch("bench produce --topic payments --rate 200 --batch-records 10 --seconds 900".split(" "), server.env);
  launch(["consume", "payments", "--group", "ledger", "--follow"], server.env);
}

const fixture = useFixture(prepare, async () => {
  servers = await startCluster(["public", "public", "private"], { oidc_trusted_hosts: provider.host });
  return servers[0];
});
// Background polls can meet an election.
const open = (t, route, options) =>
  fixture.open(t, route, { key: fixture.server.key, expected: /status of 50[34]/, ...options });
const showing = (locator, text) => locator.filter({ hasText: text }).first().waitFor();
const values = (page) => page.locator("td.fill").allInnerTexts();

async function search(page, conditions) {
  for (const label of ["Key", "Text", "Header", "Since", "Before"])
    await page.getByLabel(label, { exact: true }).fill(conditions[label] ?? "");
  await click(page, "Search");
}

test("an old message is found by key, text, header and time, and markup stays text", async (t) => {
  const page = await open(t, "topics/orders?tab=search", { timezoneId: "UTC", expected: /status of 400/ });
  for (const [conditions, expected] of [
    [{ Key: "k3" }, ["v3"]],
    [{ Text: MARKUP }, [MARKUP]],
    [{ Header: "trace=t-?99", Text: "v2" }, ["v299"]],
    [{ Since: "2030-01-01T00:01:01", Before: "2030-01-01T00:01:04" }, ["v61", "v62", "v63"]],
    [{ Key: "absent" }, []],
  ]) {
    await search(page, conditions);
    await until(expected.join(), async () => String(await values(page)) === String(expected));
    await shown(page, `Finished: ${expected.length} found in 900 of 900 records`);
    assert.equal(await page.locator("main img").count(), 0);
  }
  await search(page, { Header: "<b>bold</b>" });
  await showing(page.getByRole("alert"), "<b>bold</b>");
});

test("a search is stopped, and continues without repeats", async (t) => {
  const page = await open(t, "topics/orders?tab=search");
  await search(page, { Text: "v1" });
  await shown(page, "Stopped: 100 found");
  let isHeld = false;
  await page.route(/records\/search/, (route) => (isHeld ? route.continue() : (isHeld = true)));
  await click(page, "Continue");
  await until("the request", () => isHeld);
  await Promise.all([page.waitForEvent("requestfailed"), click(page, "Stop")]);
  await click(page, "Continue");
  await shown(page, "Finished: 111 found in 900 of 900 records");
});

test("one dead letter of many is redriven", async (t) => {
  const { server } = fixture;
  await server.createTopic("dead", { kind: "queue" });
  await server.createTopic("jobs", { kind: "queue", settings: { dead_letter: "dead" } });
  await server.publish("jobs", [{ value: "job-a" }, { value: "job-b" }, { value: "job-c" }]);
  await server.reject("jobs", 3);
  const page = await open(t, "queues/jobs?tab=dead-letters");
  await page.getByRole("searchbox").fill("job-b");
  await click(page, "Redrive");
  await stated(page, "redrives 1 dead letter.");
  await fillDialog(page, {}, "Redrive");
  await notified(page, "Redrove 1 message");
  await until("a sample", async () => (await server.api("GET", "activity/history?topic=jobs")).items.at(-1)?.backlog);
  await page.getByRole("link", { name: "Activity" }).click();
  await showing(page.getByLabel("Ready in all work groups").locator(".legend"), /Messages 1$/);
});

test("a group that falls behind shows its trend and history at once, and a member its host", async (t) => {
  const page = await open(t, "topics/payments?tab=groups");
  await page.getByRole("link", { name: "ledger" }).click();
  await showing(page.getByRole("table", { name: "members" }), "127.0.0.1");
  await page.visit("overview");
  await page.getByLabel("Groups furthest behind").getByRole("link", { name: "stuck" }).click();
  await shown(page, "rising");
  await showing(page.getByLabel("Time behind"), /Oldest [1-9]/);
  await until("the lag", async () => {
    const { groups } = await servers[1].api("GET", "activity");
    return groups.some(({ topic, lag }) => topic.endsWith("/orders") && lag === 900);
  });
});

test("the busiest topic has an hour's chart, and each node its disk and memory", async (t) => {
  const page = await open(t, "overview");
  await showing(page.getByLabel("Largest topics"), /orders[\d.]+ KiB/);
  await page.getByLabel("Busiest topics").getByRole("link", { name: "payments" }).click();
  await page.getByRole("link", { name: "Activity" }).click();
  await Promise.all([page.waitForResponse(/window=hour/), page.getByLabel("Period").selectOption("Last hour")]);
  await showing(page.getByLabel("Records per second"), /Published [1-9].*Delivered [1-9]/);
  await page.visit("cluster");
  await showing(page.getByLabel("Disk and memory"), /(Node \d([\d.,]+ \w+ of [\d.,]+ .iB){2}\d+){3}/);
});

test("a connection to another node shows its protocol and rates, and is closed", async (t) => {
  const socket = connect(Number(servers[1].client.split(":")[1]), "127.0.0.1");
  t.after(() => socket.destroy());
  socket.write(`*2\r\n$4\r\nAUTH\r\n$${fixture.server.key.length}\r\n${fixture.server.key}\r\n`);
  await once(socket, "data");
  const page = await open(t, "connections");
  await showing(page.getByRole("row"), /Native.*KiB\/s/);
  await page.getByRole("searchbox").fill("Redis");
  await click(page, `Close 127.0.0.1:${socket.localPort}`);
  await stated(page, "closes 1 connection to node 2");
  await fillDialog(page, {}, "Close connection");
  await notified(page, "Closed the connection");
  await until("the socket to close", () => socket.closed);
});

test("a key with grants from the form neither finds nor sees anything beyond them", async (t) => {
  const page = await open(t, "access?tab=keys");
  await click(page, "Create API key");
  await click(page, "Add grant");
  const grant = { "Permission of grant 1": "Publish to topics", "Target topic of grant 1": "orders" };
  await fillDialog(page, { Name: "writer", ...grant }, "Create");
  const headers = { authorization: `Bearer ${await page.locator(".secret").innerText()}` };
  const get = (path) => fetch(`${fixture.server.url}/v1/${path}`, { headers });
  const searches = ["orders", "acme/default/stock"].flatMap((name) =>
    ["key=k3", "after=0.0.9"].map((query) => `${pathOf(name)}/records/search?${query}`),
  );
  for (const path of [...searches, "activity/history", "activity/history?topic=payments&group=stuck"])
    assert.equal((await get(path)).status, 403, path);
  const { topics, groups } = await (await get("activity")).json();
  assert.deepEqual([topics.map(({ name }) => name), groups], [["default/default/orders"], []]);
});

test("a tenant's user signs in through its provider, unless the response is not for this attempt", async (t) => {
  const page = await fixture.open(t, "topics/acme/default/stock?tab=search", { expected: /status of 40[13]/ });
  await click(page, "SSO");
  await page.getByLabel("Tenant").fill("acme");
  for (const [fault, message] of [
    [{ returned: { state: "other" } }, "not started in this tab"],
    [{ returned: { code: "other" } }, "expired or was used"],
    [{ returned: { tenant: "other" } }, "not started in this tab"],
    [{ claims: { nonce: "other" } }, "belongs to another sign-in"],
    [{ returned: { code: "", error: MARKUP } }, MARKUP],
  ]) {
    Object.assign(provider, { claims: {}, returned: {} }, fault);
    await click(page, "Sign in");
    await showing(page.getByRole("alert"), message);
  }
  provider.returned = {};
  await addProvider(fixture.server, "acme", "partners");
  await click(page, "Sign in");
  await click(page, "Continue with staff");
  await showing(page.locator(".sidebar footer"), "ann");
  assert.equal(new URL(page.url()).search, "");
  await search(page, { Key: "k3" });
  await shown(page, "Finished: 1 found");
});

test("a provider whose authorization endpoint is no web address is not offered", async () => {
  const { server } = fixture;
  provider.metadata = { authorization_endpoint: "javascript:void(0)" };
  await server.api("POST", "tenants", { name: "other" });
  await addProvider(server, "other", "broken");
  await assert.rejects(server.api("POST", "token/authorize", { tenant: "other", redirect_uri: server.url }), /503/);
});

test("the lag is measured again after a node has failed", async () => {
  await servers[2].stop();
  const records = [0, 1, 2].map((partition) => ({ value: "late", partition, dedup_id: "late" }));
  await until("a publish", () => fixture.server.publish("orders", records).catch(() => false));
  await until("the lag", async () => {
    const { groups, unavailable_nodes } = await fixture.server.api("GET", "activity");
    return String(unavailable_nodes) === "3" && groups.length === 3 && groups.some(({ lag }) => lag === 903);
  });
});
