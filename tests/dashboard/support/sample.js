// Sample data that gives every page something to show.

import { pathOf } from "./server.js";

/** Each page's name, its route, and a text that appears once it has loaded the sample data. */
export const PAGES = [
  ["overview", "overview", "Needs attention"],
  ["cluster", "cluster", "Node 1"],
  ["topics", "topics", "6 topics"],
  ["messages", "topics/default/default/orders", "messages loaded"],
  ["search", "topics/default/default/orders?tab=search", "Search all"],
  ["activity", "topics/default/default/payments?tab=activity", "Throughput"],
  ["partitions", "topics/default/default/orders?tab=partitions", "Add partitions"],
  ["topic-groups", "topics/default/default/orders?tab=groups", "billing"],
  ["topic-settings", "topics/default/default/orders?tab=settings", "retention_ms"],
  ["queues", "queues", "emails"],
  ["queue", "queues/default/default/emails", "template"],
  ["dead-letters", "queues/default/default/emails?tab=dead-letters", "rejected"],
  ["queue-activity", "queues/default/default/emails?tab=activity", "Waiting time"],
  ["queue-settings", "queues/default/default/emails?tab=settings", "max_attempts"],
  ["queue-bindings", "queues/default/default/emails?tab=bindings", "No bindings"],
  ["queue-consumers", "queues/default/default/emails?tab=consumers", "No consumers"],
  ["queue-policies", "queues/default/default/emails?tab=policies", "Operator policy"],
  ["amqp", "amqp?tab=queues", "emails"],
  ["amqp-exchanges", "amqp", "reminders"],
  ["amqp-policies", "amqp?tab=policies", "max-length"],
  ["amqp-routing", "amqp?tab=routing", "Preview a route"],
  ["caches", "caches", "sessions"],
  ["cache", "caches/default/default/sessions", "keys loaded"],
  ["cache-topic", "topics/default/default/sessions", "in sync"],
  ["groups", "groups", "billing"],
  ["group", "groups/default/default/billing", "Generation"],
  ["connections", "connections", "over HTTP"],
  ["users", "access?tab=users", "operator"],
  ["keys", "access?tab=keys", "acme/checkout"],
  ["roles", "access?tab=roles", "acme/writers"],
  ["tenants", "access?tab=tenants", "The web shop"],
  ["tenant", "access/acme", "Signing keys"],
  ["certificates", "access?tab=certificates", "dns:checkout.example.org"],
  ["settings", "settings", "log.level"],
];

const times = (count, make) => Array.from({ length: count }, (_, at) => make(at));

const order = (at) => ({
  key: `customer-${100 + ((at * 7) % 23)}`,
  value: JSON.stringify({
    order: 48_200 + at,
    status: ["placed", "paid", "shipped"][at % 3],
    total: ((at * 731) % 20_000) / 100,
    items: [{ sku: `SKU-${1000 + ((at * 37) % 900)}`, quantity: 1 + (at % 4) }],
    gift: at % 5 === 0,
  }),
  headers: [
    { name: "content-type", value: "application/json" },
    { name: "source", value: "checkout" },
  ],
});

const email = (at) => ({
  key: `customer-${100 + at}`,
  value: JSON.stringify({ template: "receipt", order: 48_200 + at }),
});

const session = (at) => ({
  key: `session:${(0x9e3779b1 * (at + 1)).toString(16)}`,
  value: JSON.stringify({ customer: 100 + at, cart: [`SKU-${1000 + at * 37}`] }),
  ttl_ms: 3_600_000 + at * 90_000,
});

export async function addSampleData(server) {
  await server.api("POST", "tenants", { name: "acme", description: "The web shop" });
  await server.api("POST", "tenants/acme/namespaces", { name: "shop" });
  await server.createTopic("orders", { partitions: 6, settings: { retention_ms: "30d" } });
  await server.createTopic("payments", { partitions: 3 });
  await server.createTopic("acme/shop/inventory.warehouse-stock-level-adjustments.v2");
  await server.createTopic("emails-failed", { kind: "queue" });
  await server.createTopic("emails", { kind: "queue", settings: { dead_letter: "emails-failed" } });
  await server.publish("orders", times(240, order));
  await server.publish("orders", [
    { key: "thumbnail", value_base64: btoa(`\x89PNG\r\n\x1a\n${"\0\x01\xfe\xffIHDR".repeat(6)}`) },
  ]);
  await server.publish("orders", [order(240)]);
  await server.publish("emails", times(12, email));
  await server.reject("emails", 4);
  const amqp = "tenants/default/namespaces/default/amqp";
  const delayed = { kind: "x-delayed-message", arguments: { "x-delayed-type": "topic" } };
  await server.api("POST", `${amqp}/exchanges`, { name: "reminders", ...delayed });
  await server.api("PUT", `${amqp}/policies/bounded`, { pattern: "^mail:", definition: { "max-length": 10_000 } });
  const limits = { max_bytes: "64MiB", eviction: "evict_lru" };
  await server.createTopic("sessions", { kind: "cache", partitions: 2, settings: limits });
  await server.put("sessions", [...times(30, session), { key: `page:/shop/${"category/".repeat(30)}`, value: "<p>" }]);
  await server.api("POST", `${pathOf("billing", "groups")}/reset`, { to: "earliest", topics: ["orders"] });

  const operator = ["view:cluster:*", "subscribe:topic:*/*/*", "publish:topic:*", "manage:topic:*"];
  await server.api("POST", "users", { name: "operator", password: "sample password", grants: operator });
  await server.api("POST", "roles", { name: "acme/writers", grants: ["publish:topic:acme/shop/*"] });
  await server.api("POST", "api-keys", { name: "acme/checkout", grants: ["assume:role:acme/writers"] });
  await server.api("PUT", "certificate-rules/dns:checkout.example.org", {
    kind: "api_key",
    principal: "acme/checkout",
  });
  // The key set is given, so the server has no reason to contact the issuer.
  const { publicKey } = await crypto.subtle.generateKey({ name: "ECDSA", namedCurve: "P-256" }, true, [
    "sign",
    "verify",
  ]);
  await server.api("PUT", "tenants/acme/identity-providers/sso", {
    issuer: "https://login.example.org",
    audience: "lockgate",
    jwks: { keys: [{ ...(await crypto.subtle.exportKey("jwk", publicKey)), kid: "1", alg: "ES256" }] },
    mappings: [{ claim: "groups", value: "shop", role: "writers" }],
  });
}
