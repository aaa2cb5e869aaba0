// How the Connections page identifies the clients of each protocol.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { test } from "node:test";

import { useFixture } from "./support/fixture.js";
import { TIMEOUT_MS } from "./support/server.js";

const fixture = useFixture();

/** Opens a connection for the rest of the test, and sends each request after the response to the previous one. */
async function openClient(t, requests) {
  const [host, port] = fixture.server.client.split(":");
  const socket = connect({ host, port: Number(port) });
  t.after(() => socket.destroy());
  for (const request of requests) {
    socket.write(request, "latin1");
    await once(socket, "data", { signal: AbortSignal.timeout(TIMEOUT_MS) });
  }
  return `${socket.localAddress}:${socket.localPort}`;
}

/** The name and the protocol that the page shows for a client's address. */
async function listed(t, address) {
  const page = await fixture.open(t, "connections");
  const cell = page.getByRole("cell").filter({ has: page.getByText(address, { exact: true }) });
  return { name: await cell.locator("strong").innerText(), protocol: await cell.locator("+ td").innerText() };
}

/** A frame with a method of AMQP's connection class, for payloads under 256 bytes. */
function amqpMethod(id, fields) {
  const payload = `\0\x0a\0${String.fromCharCode(id)}${fields}`;
  return `\x01\0\0\0\0\0${String.fromCharCode(payload.length)}${payload}\xce`;
}

test("an AMQP connection shows its protocol", async (t) => {
  const startOk = amqpMethod(11, "\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US");
  // One channel, frames of 128 KiB and no heartbeats.
  const tuneOk = amqpMethod(31, "\0\x01\0\x02\0\0\0\0");
  const open = amqpMethod(40, "\x01/\0\0");
  const address = await openClient(t, ["AMQP\0\0\x09\x01", startOk, tuneOk + open]);
  assert.equal((await listed(t, address)).protocol, "AMQP");
});

test("a Redis connection shows the name that its client sets later", async (t) => {
  const address = await openClient(t, ["PING\r\n", "CLIENT SETNAME <b>billing\r\n"]);
  assert.deepEqual(await listed(t, address), { name: "<b>billing", protocol: "Redis" });
});

test("a narrow list keeps the rates", async (t) => {
  const address = await openClient(t, ["PING\r\n", "GET absent\r\n"]);
  const page = await fixture.open(t, "connections", { width: 390 });
  const text = await page.getByRole("row").filter({ hasText: address }).innerText();
  assert.match(text, /[\d.]+ requests\/s\s+In [\d.]+ \w+\/s\s+Out [\d.]+ \w+\/s/);
});
