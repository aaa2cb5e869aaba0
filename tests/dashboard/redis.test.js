// What Redis clients leave in the dashboard: collections and error replies.

import assert from "node:assert/strict";
import { connect } from "node:net";
import { test } from "node:test";

import { click, rowsAre, shown } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { TIMEOUT_MS } from "./support/server.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const CACHE = "caches/default/default/cache";

const fixture = useFixture();

/** Sends commands on one connection, and resolves to all replies as text. */
async function redis(...commands) {
  const [host, port] = fixture.server.client.split(":");
  const socket = connect({ host, port: Number(port), signal: AbortSignal.timeout(TIMEOUT_MS) });
  const bulk = (word) => `$${Buffer.byteLength(String(word))}\r\n${word}\r\n`;
  for (const words of [...commands, ["QUIT"]]) socket.write(`*${words.length}\r\n${words.map(bulk).join("")}`);
  return Buffer.concat(await socket.toArray()).toString();
}

test("each type of collection shows its entries as text", async (t) => {
  const cases = [
    [["HSET", "hash", "name", MARKUP, MARKUP, "Ann"], "Hash (2)", [`name ${MARKUP}`, `${MARKUP} Ann`]],
    [["SADD", "set", MARKUP], "Set (1)", [MARKUP]],
    [["ZADD", "zset", 2.5, "late", -1, MARKUP], "Sorted set (2)", [`0 ${MARKUP} -1`, "1 late 2.5"]],
    [["RPUSH", "list", "first", MARKUP], "List (2)", ["0 first", `1 ${MARKUP}`]],
  ];
  assert.equal(await redis(...cases.map(([command]) => command)), ":2\r\n:1\r\n:2\r\n:2\r\n+OK\r\n");
  const page = await fixture.open(t, CACHE);
  for (const [[, key], type, rows] of cases) {
    await shown(page, type);
    await click(page, `Details of "${key}"`);
    await rowsAre(page.locator(".expansion .table"), rows);
    assert.equal(await page.locator("main img").count(), 0);
    assert.equal(await page.getByRole("button", { name: "Edit", exact: true }).count(), 0);
    await click(page, `Details of "${key}"`);
    await page.locator(".expansion").waitFor({ state: "detached" });
  }
});

test("a long list is loaded in parts", async (t) => {
  await redis(["RPUSH", "long", ...Array.from({ length: 130 }, (_, at) => `job ${at}`)]);
  const page = await fixture.open(t, CACHE);
  await click(page, 'Details of "long"');
  await shown(page, "100 of 130 loaded");
  await click(page, "Load more elements");
  await shown(page, "130 of 130 loaded");
  assert.equal(await page.getByRole("button", { name: "Load more elements" }).count(), 0);
});

test("error replies show by command, as text, and only for their own cache", async (t) => {
  await fixture.server.createTopic("quiet", { kind: "cache" });
  const wrongType = ["LPUSH", "string", "x"];
  await redis(["SET", "string", "x"], wrongType, wrongType, ["EVAL", "return redis.error_reply(ARGV[1])", 0, MARKUP]);
  const page = await fixture.open(t, "caches");
  const card = page.getByRole("region", { name: "Redis errors" });
  for (const route of ["caches", CACHE]) {
    await page.visit(route);
    await shown(page, route === CACHE ? "keys loaded" : "Create cache");
    await card.getByRole("row", { name: /lpush .*WRONGTYPE .* 1 2 / }).waitFor();
    await card.getByRole("row").filter({ hasText: MARKUP }).getByRole("button").click();
    await shown(page, "The last one went to 127.0.0.1:");
    assert.equal(await page.locator("main img").count(), 0);
  }
  await Promise.all([page.waitForResponse("**/v1/redis/errors"), page.visit("caches/default/default/quiet")]);
  await shown(page, "No keys");
  assert.equal(await card.count(), 0);
});
