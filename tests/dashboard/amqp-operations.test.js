// An operator's daily work with AMQP applications, which a real client stands for.

import amqplib from "amqplib";
import assert from "node:assert/strict";
import { test } from "node:test";

import { parseArguments } from "../../crates/http/dashboard/lib/amqp.js";
import { click, fillDialog, notified, rowsAre, shown, stated } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { pathOf, until } from "./support/server.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const fixture = useFixture();
const open = (t, route, options) => fixture.open(t, route, { key: fixture.server.key, ...options });
const openTab = (page, name) => page.getByLabel("Views").getByRole("link", { name }).click();
const nextMessage = (channel, queue) => until("a message", () => channel.get(queue));

async function connect(t, vhost = "/") {
  const [hostname, port] = fixture.server.client.split(":");
  const connection = await amqplib.connect({ hostname, port, vhost, username: "$key", password: fixture.server.key });
  t.after(() => connection.close());
  return connection.createConfirmChannel();
}

/** Opens a dialog, submits it, and waits until it has closed. */
async function submit(page, opener, values, button) {
  await click(page, opener);
  await fillDialog(page, values, button);
  await page.locator("dialog").waitFor({ state: "detached" });
}

test("a topology is declared, previewed, published to and removed", async (t) => {
  const [page, channel] = [await open(t, "amqp"), await connect(t)];
  await submit(page, "Declare exchange", { Name: "shop/events", Type: "topic" }, "Declare");
  await openTab(page, "Queues");
  await submit(page, "Declare queue", { Name: "orders:new", Arguments: "x-max-length=5" }, "Declare");
  await channel.assertQueue("orders:new", { maxLength: 5 });
  await openTab(page, "Bindings");
  const binding = { "Source exchange": "shop/events", Destination: "orders:new", "Routing key": "order.*" };
  await submit(page, "Add binding", binding, "Bind");

  await page.visit("amqp?tab=routing&exchange=shop/events");
  await page.getByLabel("Routing key").fill("order.created");
  await click(page, "Preview");
  await rowsAre(page, ["orders:new at once"]);

  await openTab(page, "Exchanges");
  await click(page, "Publish to shop/events");
  const message = { Body: "hello", Headers: "tries=2", Properties: "correlation_id=4711" };
  await fillDialog(page, { ...message, "Routing key": "typo" }, "Publish");
  await stated(page, "No queue matched");
  await fillDialog(page, { "Routing key": "order.created" }, "Publish");
  const { content, properties } = await nextMessage(channel, "orders:new");
  assert.deepEqual([String(content), properties.headers, properties.correlationId], ["hello", { tries: 2 }, "4711"]);

  await openTab(page, "Bindings");
  await submit(page, "Unbind orders:new from shop/events", {}, "Unbind");
  await shown(page, "No bindings");
  await openTab(page, "Exchanges");
  await submit(page, "Delete shop/events", { "Type shop/events to confirm": "shop/events" }, "Delete exchange");
  await shown(page, "No exchanges");
  await openTab(page, "Queues");
  await click(page, "Delete orders:new");
  await stated(page, "1 message");
  await fillDialog(page, { "Type orders:new to confirm": "orders:new" }, "Delete queue");
  await shown(page, "No queues");
});

test("a binding whose arguments JSON cannot express is removed", async (t) => {
  const channel = await connect(t);
  await channel.assertQueue("typed");
  await channel.bindQueue("typed", "amq.headers", "", { ratio: { "!": "float", value: 1 } });
  const page = await open(t, "queues/typed?tab=bindings");
  await submit(page, "Unbind typed from amq.headers", {}, "Unbind");
  await shown(page, "No bindings");
});

test("a policy's dead letters are shown as text and redriven", async (t) => {
  const channel = await connect(t);
  await Promise.all(["mail:high", "dead:all"].map((name) => channel.assertQueue(name)));
  await channel.bindQueue("dead:all", "amq.fanout", "");
  const page = await open(t, "amqp?tab=policies", { expected: /status of 400/ });
  await click(page, "Add policy");
  await fillDialog(page, { Name: "keep", Pattern: "(", Definition: "dead-letter-exchange=amq.fanout" }, "Save");
  await page.getByRole("dialog").getByRole("alert").waitFor();
  await fillDialog(page, { Pattern: "^mail:" }, "Save");
  await submit(page, "Edit policy keep", { Priority: "7" }, "Save");
  await rowsAre(page, ['keep / ^mail: queues 7 dead-letter-exchange = "amq.fanout" Edit Delete']);

  channel.sendToQueue("mail:high", Buffer.from("hello"), { correlationId: MARKUP, headers: { nested: { a: [1] } } });
  channel.reject(await nextMessage(channel, "mail:high"), false);
  await until("the dead letter", async () => (await channel.checkQueue("dead:all")).messageCount);
  await page.visit("queues/mail:high?tab=policies");
  await page.waitForURL(/mail_high-/);
  await shown(page, 'dead-letter-exchange = "amq.fanout"');
  await openTab(page, "Dead letters");
  await click(page, "Details of 0:0");
  for (const text of ["go to the exchange amq.fanout", "dead:all", MARKUP, '{"a":[1]}', "1 time"])
    await shown(page, text);
  assert.doesNotMatch(await page.innerText("main"), /binary|are dropped/);
  assert.equal(await page.locator("main img").count(), 0);
  await submit(page, "Redrive 0:0", {}, "Redrive");
  assert.equal((await nextMessage(channel, "mail:high")).properties.correlationId, MARKUP);

  await page.visit("amqp?tab=policies");
  await submit(page, "Delete policy keep", {}, "Delete policy");
  await shown(page, "No policies");
});

test("consumers and exchange rates are shown", async (t) => {
  const channel = await connect(t, "busy");
  await channel.assertQueue("jobs");
  await channel.prefetch(1);
  await channel.consume("jobs", () => {}, { consumerTag: MARKUP, priority: 3 });
  const publisher = setInterval(() => channel.sendToQueue("jobs", Buffer.from("job")), 20);
  try {
    const page = await open(t, "amqp");
    const hasRow = async (pattern) => pattern.test((await page.innerText("main")).replace(/\s+/g, " "));
    await until("the rates", () => hasRow(/\(default\) busy direct durable [1-9]\S* [1-9]/));
    await page.visit("queues/busy/jobs?tab=consumers");
    await until("the consumer", () => hasRow(/alert\(1\)> admin 127\.0\.0\.1:\d+ 1 3 1 active/));
  } finally {
    clearInterval(publisher);
  }
});

test("lists and pages have the names that applications use", async (t) => {
  const { server } = fixture;
  await (await connect(t)).assertQueue("sms/eu:low");
  await server.createTopic("orders");
  await server.api("POST", `${pathOf("orders:sink", "groups")}/reset`, { to: "earliest", topics: ["orders"] });
  for (const [section, name] of Object.entries({ topics: "sms/eu:low", queues: "sms/eu:low", groups: "orders:sink" })) {
    const page = await open(t, section);
    await page.getByRole("searchbox").fill(name);
    await page.getByRole("link", { name, exact: true }).click();
    await page.reload();
    await page.getByRole("heading", { name }).waitFor();
    assert.equal(await page.title(), `${name} · Lockgate`);
  }
});

test("an exchange grant from the editor offers publishing, and nothing else", async (t) => {
  const { server } = fixture;
  const channel = await connect(t);
  await channel.assertQueue("hidden");
  await channel.bindQueue("hidden", "amq.direct", "");
  const kept = ["assume:tag:management", "read:amqp:default/other/^a:b "];
  const { api_key: key } = await server.api("POST", "api-keys", { name: "sender", grants: kept });
  const admin = await open(t, "access?tab=keys");
  await click(admin, "Grants of sender");
  await click(admin, "Add grant");
  const grant = { "Permission of grant 3": "Publish to exchanges", "Target exchange of grant 3": "amq.direct" };
  await fillDialog(admin, grant, "Save");
  await notified(admin, "Saved");
  const { grants } = (await server.api("GET", "api-keys")).items.find((one) => one.name === "sender");
  assert.deepEqual(grants.toSorted(), [kept[0], "publish:exchange:default/default/amq.direct", kept[1]]);

  const page = await open(t, "amqp", { key });
  await submit(page, "Publish", { Exchange: "amq.direct", Body: "granted" }, "Publish");
  assert.equal(String((await nextMessage(channel, "hidden")).content), "granted");
  assert.equal(await page.getByRole("button", { name: "Declare" }).count(), 0);
});

test("arguments keep their types, and are refused instead of rounded", () => {
  assert.deepEqual(parseArguments('a=5\nb="5"\nc = x=y\nd=\ne=[true]'), { a: 5, b: "5", c: "x=y", d: "", e: [true] });
  assert.throws(() => parseArguments("id=9007199254740993"), /rounded/);
  assert.throws(() => parseArguments("list=[1,"), /not valid JSON/);
});
