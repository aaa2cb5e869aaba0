// Users' text stays text, and other web pages cannot use a broker in development mode.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { connect } from "node:net";
import { test } from "node:test";

import { click, notified, shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { TIMEOUT_MS, pathOf } from "./support/server.js";

const fixture = useFixture();
const markup = (place) => `<img class=injected src=x onerror=alert(1)><b class=injected>${place}</b>`;

async function assertText(page, ...places) {
  for (const place of places) await shown(page, markup(place));
  assert.equal(await page.locator(".injected").count(), 0);
}

/** Opens a native session with a client id of under 128 bytes. */
async function hello(address, id) {
  const body = Buffer.concat([Buffer.from([0x0a, id.length]), Buffer.from(id)]);
  const header = Buffer.alloc(19);
  header.writeUInt32LE(15 + body.length, 0);
  header.writeUInt16LE(1, 6);
  header.writeBigUInt64LE(1n, 8);
  header.writeUIntLE(body.length, 16, 3);
  const [host, port] = address.split(":");
  const socket = connect(Number(port), host);
  socket.write(Buffer.concat([header, body]));
  await once(socket, "data", { signal: AbortSignal.timeout(TIMEOUT_MS) });
  return socket;
}

test("markup in records, descriptions, client ids and URLs stays text", async (t) => {
  const { server } = fixture;
  await server.createTopic("marked", { kind: "queue" });
  await server.publish("marked", [
    { key: markup("key"), value: markup("value"), headers: [{ name: markup("name"), value: markup("header") }] },
    { value: JSON.stringify({ [markup("field")]: markup("string") }) },
  ]);
  await server.api("POST", "tenants", { name: "marked", description: markup("description") });

  const page = await fixture.open(t, "", { expected: /status of 40[04]/ });
  for (const [route, text] of [
    ["topics/marked", "messages loaded"],
    ["queues/marked", "Work group"],
  ]) {
    await page.visit(route);
    await shown(page, text);
    await page.locator(".expansion").waitFor({ state: "detached" });
    await click(page, "Details of 0:0");
    await click(page, "Details of 0:1");
    await assertText(page, "key", "value", "name", "header", "field", "string");
  }
  for (const route of ["access?tab=tenants", "access/marked"]) {
    await page.visit(route);
    await assertText(page, "description");
  }
  const socket = await hello(server.client, markup("client"));
  await page.visit("connections");
  await assertText(page, "client");
  socket.destroy();
  await page.visit(`topics/${encodeURIComponent(markup("url"))}`);
  await assertText(page, "url");
});

test("markup in a cache's keys and values stays text", async (t) => {
  await fixture.server.createTopic("marked-cache", { kind: "cache" });
  const key = "<b class=injected>key</b>";
  await fixture.server.put("marked-cache", [
    { key, value: `</textarea>${markup("value")}` },
    { key: markup("key"), value: JSON.stringify({ [markup("field")]: markup("string") }) },
  ]);
  const page = await fixture.open(t, "caches/marked-cache");
  await click(page, `Details of "${key}"`);
  await click(page, "Edit");
  assert.equal(await page.getByRole("dialog").getByRole("heading").innerText(), `Edit "${key}"`);
  await assertText(page, "value");
  await click(page, "Save");
  await notified(page, key);
  await click(page, `Details of "${markup("key")}"`);
  await assertText(page, "key", "value", "field", "string");
});

test("dots in a link do not lead to another route of the API", async (t) => {
  const page = await fixture.open(t, "topics/default/../marked");
  assert.match(await page.getByRole("alert").innerText(), /not a valid name/);
});

test("a page of another origin can neither read nor change a broker in development mode", async (t) => {
  const { server } = fixture;
  await server.createTopic("guarded", { kind: "queue" });
  await server.publish("guarded", [{ value: "kept" }]);
  const site = createServer((_, response) => response.setHeader("content-type", "text/html").end("<p>Another site"));
  await once(site.listen(0, "127.0.0.1"), "listening");
  t.after(() => site.close().closeAllConnections());
  const context = await fixture.browser.newContext();
  t.after(() => context.close());
  const page = await context.newPage();
  await page.goto(`http://127.0.0.1:${site.address().port}/`);

  const topic = `${server.url}/v1/${pathOf("guarded")}`;
  const attempt = (url, options) =>
    page.evaluate(
      (request) =>
        fetch(...request).then(
          ({ type }) => type,
          () => "blocked",
        ),
      [url, options],
    );
  const body = JSON.stringify({ records: [{ value: "forged" }] });
  assert.equal(await attempt(`${topic}/records`), "blocked");
  assert.equal(await attempt(topic, { method: "DELETE" }), "blocked");
  assert.equal(
    await attempt(`${topic}/records`, { method: "POST", headers: { "content-type": "application/json" }, body }),
    "blocked",
  );
  // The browser sends these without asking, so only the server can stop them.
  assert.equal(await attempt(`${topic}/records`, { method: "POST", mode: "no-cors", body }), "opaque");
  assert.equal(await attempt(`${topic}/groups/default/purge`, { method: "POST", mode: "no-cors" }), "opaque");
  const unsettled = () => server.api("GET", `${pathOf("guarded")}/groups/default/messages`);
  assert.deepEqual(
    (await unsettled()).items.map((message) => message.value),
    ["kept"],
  );

  await page.goto(server.url);
  assert.equal(await attempt(`${topic}/groups/default/purge`, { method: "POST", mode: "no-cors" }), "basic");
  assert.deepEqual((await unsettled()).items, [], "the same request works from the dashboard's origin");
});
