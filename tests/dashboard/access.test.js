// Signing in, what each principal sees, and managing access.

import assert from "node:assert/strict";
import { test } from "node:test";

import { click, fillDialog, notified, shown, stated } from "./support/browser.js";
import { useFixture } from "./support/fixture.js";
import { startServer } from "./support/server.js";

const UNAUTHENTICATED = /status of 401/;
const PASSWORD = "pässword: ☃";
const keys = {};

const fixture = useFixture(async (server) => {
  for (const name of ["acme", "other"]) {
    await server.api("POST", "tenants", { name });
    await server.createTopic(`${name}/default/${name}-orders`);
    keys[name] = (
      await server.api("POST", "api-keys", { name: `${name}/admin`, grants: [`manage:tenant:${name}`] })
    ).api_key;
  }
  await server.api("POST", "users", { name: "reader", password: PASSWORD, grants: ["subscribe:topic:acme/*/a*s"] });
});
const sections = (page) => page.getByRole("navigation", { name: "Main" }).getByRole("link").allInnerTexts();
const grantsOf = async (path, name) =>
  (await fixture.server.api("GET", path)).items.find((one) => one.name === name)?.grants;

test("an API key signs in, lasts for the tab, and is forgotten at sign-out", async (t) => {
  const page = await fixture.open(t, "topics", { expected: UNAUTHENTICATED });
  await page.getByLabel("API key or token").fill("wrong");
  await click(page, "Sign in");
  assert.match(await page.getByRole("alert").innerText(), /invalid/);
  await page.getByLabel("API key or token").fill(fixture.server.key);
  await page.keyboard.press("Enter");
  await shown(page, "other-orders");
  await page.reload();
  await shown(page, "other-orders");
  assert.deepEqual(await page.context().storageState(), { cookies: [], origins: [] });
  await click(page, "Sign out");
  await shown(page, "Sign in to Lockgate");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

test("a password signs in, and a reader is offered only reading", async (t) => {
  const page = await fixture.open(t, "", { expected: UNAUTHENTICATED });
  await click(page, "Password");
  await page.getByLabel("User").fill("reader");
  await page.getByLabel("Password").fill(PASSWORD);
  await click(page, "Sign in");
  await page.getByRole("link", { name: "acme-orders" }).click();
  await shown(page, "No messages");
  assert.deepEqual(await sections(page), ["Topics", "Queues", "AMQP", "Caches", "Consumer groups", "Transactions"]);
  assert.deepEqual(await page.locator("main button").allInnerTexts(), ["Refresh", "Live tail"]);

  await fixture.server.api("DELETE", "users/reader");
  await page.visit("groups");
  await shown(page, "expired or were revoked");
});

test("a tenant's administrator sees only that tenant, and causes no rejected request", async (t) => {
  const page = await fixture.open(t, "cluster", { key: keys.acme });
  await shown(page, "acme-orders");
  assert.deepEqual(await sections(page), ["Topics", "Queues", "AMQP", "Caches", "Consumer groups", "Transactions", "Access"]);
  const pages = {
    topics: "acme-orders",
    "access?tab=keys": "acme/admin",
    "access?tab=tenants": "Namespaces",
    "access/acme": "Signing keys",
  };
  for (const [route, text] of Object.entries(pages)) {
    await page.visit(route);
    await shown(page, text);
    assert.doesNotMatch(await page.locator("main").innerText(), /other|Certificates|Create tenant/);
  }
  await click(page, "Create namespace");
  await fillDialog(page, { Name: "shop" }, "Create");
  await notified(page, "Created acme/shop");
  await click(page, "Rotate");
  await fillDialog(page, {}, "Rotate");
  await shown(page, "signs");
});

test("a user is created, its grants are narrowed, and it is deleted", async (t) => {
  const page = await fixture.open(t, "access", { key: fixture.server.key });
  await click(page, "Create user");
  await click(page, "Add grant");
  await fillDialog(
    page,
    {
      Name: "acme/app",
      Password: "long enough",
      "Permission of grant 1": "Publish to topics",
      "Target topic of grant 1": "acme/*/*",
    },
    "Add grant",
  );
  await fillDialog(page, { "Permission of grant 2": "Manage a tenant", "Target tenant of grant 2": "acme" }, "Create");
  await click(page, "Grants of acme/app");
  assert.deepEqual(await grantsOf("users", "acme/app"), ["publish:topic:acme/*/*", "manage:tenant:acme"]);

  const suggestions = page.locator("#targets-topic option");
  await suggestions.first().waitFor({ state: "attached" });
  assert.deepEqual(await suggestions.evaluateAll((all) => all.map((one) => one.value)), [
    "acme/*/*",
    "acme/default/*",
    "acme/default/acme-orders",
  ]);
  assert.doesNotMatch(await page.getByLabel("Permission of grant 1").innerText(), /cluster|node/);
  await click(page, "Remove grant 2");
  await click(page, "Add grant");
  const targets = { "Target topic of grant 1": "acme/default/a", "Target topic of grant 2": "acme/default/b" };
  await fillDialog(page, targets, "Save");
  await notified(page, "Saved");
  assert.deepEqual(await grantsOf("users", "acme/app"), [
    "publish:topic:acme/default/a",
    "subscribe:topic:acme/default/b",
  ]);
  await click(page, "Delete acme/app");
  await fillDialog(page, {}, "Delete");
  await notified(page, "Deleted");
  assert.equal(await grantsOf("users", "acme/app"), undefined);
});

test("a tenant's manager sees its quotas and their usage", async (t) => {
  const page = await fixture.open(t, "access/other", { key: keys.other });
  await shown(page, "No quotas");
  await fixture.server.api("PATCH", "tenants/other/quotas", { limits: { partitions: 1, publish_rate: 2 ** 20 } });
  for (const hasText of [/Partitions1 limit reached1/, /Publish rate0 B\/s 1 MiB\/s/, /Connections\d+unlimited/])
    await page.getByRole("row").filter({ hasText }).waitFor();
});

test("an identity provider and a certificate rule are added", async (t) => {
  const { server } = fixture;
  await server.api("POST", "roles", { name: "other/staff" });
  const { publicKey } = await crypto.subtle.generateKey({ name: "ECDSA", namedCurve: "P-256" }, true, [
    "sign",
    "verify",
  ]);
  const jwks = { keys: [await crypto.subtle.exportKey("jwk", publicKey)] };
  const page = await fixture.open(t, "access/other", { key: server.key });
  await click(page, "Add provider");
  await fillDialog(
    page,
    {
      Name: "sso",
      Issuer: "https://login.example.org",
      Audience: "lockgate",
      Keys: JSON.stringify(jwks),
      "Role mappings": "groups=a b -> staff\n* -> staff",
    },
    "Save",
  );
  await notified(page, "Saved sso");
  const [provider] = (await server.api("GET", "tenants/other/identity-providers")).items;
  assert.deepEqual(provider.jwks, jwks);
  assert.deepEqual(provider.mappings, [
    { claim: "groups", value: "a b", role: "staff" },
    { claim: "", value: "", role: "staff" },
  ]);

  await page.visit("access?tab=certificates");
  await click(page, "Create rule");
  await fillDialog(
    page,
    { "Name in the certificate": "uri:spiffe://example.org/app", Principal: "other/admin" },
    "Create",
  );
  await shown(page, "API key other/admin");
  await click(page, "Create rule");
  await fillDialog(page, { "Name in the certificate": "uri:spiffe://example.org/app", Principal: "admin" }, "Create");
  await stated(page, "already exists");

  await page.visit("access/other");
  await click(page, "Delete");
  await stated(page, "0 users, 1 API key, 1 role");
});

test("the first key ends development mode after a warning, and signs in", async (t) => {
  const page = await fixture.open(t, "access?tab=keys", { server: await startServer(), expected: UNAUTHENTICATED });
  await click(page, "Create API key");
  assert.match(await page.getByRole("dialog").innerText(), /ends development mode/);
  await click(page, "Add grant");
  await fillDialog(page, { Name: "first", "Permission of grant 1": "View the cluster" }, "Create");
  await shown(page, "Development mode has ended");
  const key = await page.locator(".secret").innerText();
  await click(page, "Done");
  await page.getByLabel("API key or token").fill(key);
  await click(page, "Sign in");
  await page.getByText("API key first", { exact: true }).waitFor();
});
