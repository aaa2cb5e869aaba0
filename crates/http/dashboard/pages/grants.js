// The part of a form that edits grants: a permission and its target in each row.

import { get } from "../lib/api.js";
import { h, redraw, withValue } from "../lib/dom.js";
import { may } from "../lib/identity.js";
import { relabel } from "../lib/names.js";
import { button, options } from "../ui/widgets.js";

/** @typedef {{ id: number, permission: string, target: string }} Row The permission is `ACTION:KIND`. */

const MAX_GRANTS = 1000;
const MAX_ROLE_GRANTS = 100;
/** @type {Record<string, string>} */
const PERMISSIONS = {
  "subscribe:topic": "Subscribe to topics",
  "publish:topic": "Publish to topics",
  "manage:topic": "Manage topics",
  "reset:group": "Reset consumer groups",
  "delete:group": "Delete consumer groups",
  "publish:exchange": "Publish to exchanges",
  "configure:amqp": "AMQP: configure",
  "write:amqp": "AMQP: write",
  "read:amqp": "AMQP: read",
  "assume:tag": "AMQP: user tag",
  "manage:namespace": "Manage a namespace",
  "manage:tenant": "Manage a tenant",
  "assume:role": "Assume a role",
  "manage:node": "Manage a node",
  "view:cluster": "View the cluster",
  "manage:cluster": "Manage the cluster",
  "deny-subscribe:topic": "Deny subscribing",
  "deny-publish:topic": "Deny publishing",
  "deny-manage:topic": "Deny managing",
  "deny-all:topic": "Deny all access",
};

/** @typedef {{ placeholder: string, path?: string, names: (item: any) => string[] }} Target */
/** By kind: the listing that provides suggestions, and those of each item, or fixed ones.
 * @type {Record<string, Target | undefined>} */
const TARGETS = {
  topic: {
    placeholder: "topic or pattern",
    path: "topics",
    names: (/** @type {Api.TopicSummary} */ { name }) => {
      const [tenant, namespace] = name.split("/");
      return ["*/*/*", `${tenant}/*/*`, `${tenant}/${namespace}/*`, relabel(name)];
    },
  },
  group: { placeholder: "group or pattern", names: () => ["*/*/*"] },
  namespace: {
    placeholder: "TENANT/NAMESPACE",
    path: "tenants",
    names: (/** @type {Api.Tenant} */ { name, namespaces }) => namespaces.map((one) => `${name}/${one.name}`),
  },
  exchange: {
    placeholder: "exchange or pattern",
    path: "amqp/exchanges",
    names: (/** @type {Api.AmqpExchange} */ { namespace, name }) => [`${namespace}/*`, `${namespace}/${name}`],
  },
  amqp: {
    placeholder: "TENANT/NAMESPACE/REGEX",
    path: "tenants",
    names: (/** @type {Api.Tenant} */ { name, namespaces }) => namespaces.map((one) => `${name}/${one.name}/.*`),
  },
  tag: { placeholder: "tag", names: () => ["management", "monitoring", "policymaker", "administrator"] },
  tenant: { placeholder: "tenant", path: "tenants", names: ({ name }) => [name] },
  role: { placeholder: "role", path: "roles", names: ({ name }) => [name] },
  node: { placeholder: "node id", path: "nodes", names: ({ id }) => [String(id)] },
};

/** @param {string} permission */
const kindOf = (permission) => permission.split(":")[1];

export class GrantEditor {
  /** @type {Row[]} */
  #rows = [];
  #lastId = 0;
  /** By kind. @type {Map<string, string[]>} */
  #suggestions = new Map();
  #isRole;

  /** @param {string[]} grants @param {boolean} isRole A role cannot assume another one. */
  constructor(grants, isRole) {
    this.#isRole = isRole;
    grants.forEach((grant) => this.#add(grant));
  }

  get grants() {
    // Without its trailing space, a regular expression would match more.
    const text = (/** @type {Row} */ { permission, target }) =>
      `${permission}:${kindOf(permission) === "amqp" ? target.trimStart() : target.trim()}`;
    return [...new Set(this.#rows.map(text))];
  }

  /** @param {string} principal Its name. A tenant's principal can hold only grants within that tenant. */
  draw(principal) {
    const tenant = /^([^/]+)\//.exec(principal.trim())?.[1];
    const kinds = new Set(this.#rows.map((row) => kindOf(row.permission)));
    const max = this.#isRole ? MAX_ROLE_GRANTS : MAX_GRANTS;
    const disabled = this.#rows.filter((row) => kindOf(row.permission) !== "amqp").length >= max;
    return h(
      "fieldset.grants",
      h("legend", "Grants"),
      this.#rows.map((row, at) => this.#row(row, `grant ${at + 1}`, tenant)),
      button("Add grant", () => this.#add("subscribe:topic:"), { class: "small", disabled }),
      kinds.has("topic") && h("small.muted", "In TENANT/NAMESPACE/TOPIC, * matches any characters within one part."),
      kinds.has("amqp") &&
        h("small.muted", "A REGEX matches anywhere in a name unless it has ^ or $. An empty one matches nothing."),
      [...kinds].map((kind) => this.#datalist(kind, tenant)),
    );
  }

  /** @param {string} grant */
  #add(grant) {
    const [action, kind, ...target] = grant.split(":");
    this.#rows.push({ id: ++this.#lastId, permission: `${action}:${kind}`, target: target.join(":") });
  }

  /** @param {string} kind @param {string | undefined} tenant */
  #isOffered(kind, tenant) {
    if (kind === "cluster" || kind === "node") return !tenant && may.manageCluster();
    return kind !== "role" || !this.#isRole;
  }

  /** @param {Row} row @param {string} label @param {string | undefined} tenant */
  #row(row, label, tenant) {
    const kind = kindOf(row.permission);
    const offered = Object.keys(PERMISSIONS).filter((one) => this.#isOffered(kindOf(one), tenant));
    /** @type {[string, string][]} */
    const choices = [...new Set([...offered, row.permission])].map((one) => [one, PERMISSIONS[one] ?? one]);
    const onchange = withValue((permission) => {
      if (kindOf(permission) !== kindOf(row.permission)) row.target = kindOf(permission) === "cluster" ? "*" : "";
      row.permission = permission;
    });
    const remove = () => (this.#rows = this.#rows.filter((other) => other !== row));
    return h(
      "div.grant",
      { key: row.id },
      h("select", { "aria-label": `Permission of ${label}`, onchange }, options(choices, row.permission)),
      kind !== "cluster" &&
        h("input", {
          key: kind,
          "aria-label": `Target ${kind} of ${label}`,
          value: relabel(row.target),
          placeholder: TARGETS[kind]?.placeholder,
          list: `targets-${kind}`,
          required: true,
          autocapitalize: "none",
          spellcheck: "false",
          oninput: withValue((target) => (row.target = target)),
        }),
      button("×", remove, { key: "remove", "aria-label": `Remove ${label}` }),
    );
  }

  /** @param {string} kind @param {string | undefined} tenant */
  #datalist(kind, tenant) {
    if (!this.#suggestions.has(kind)) this.#loadSuggestions(kind);
    const isOwn = (/** @type {string} */ name) => !tenant || kind === "tag" || name.split("/")[0] === tenant;
    const names = this.#suggestions.get(kind)?.filter(isOwn);
    return h(
      "datalist",
      { key: kind, id: `targets-${kind}` },
      names?.map((value) => h("option", { value })),
    );
  }

  /** @param {string} kind */
  async #loadSuggestions(kind) {
    const target = TARGETS[kind];
    this.#suggestions.set(kind, target && !target.path ? target.names(undefined) : []);
    if (!target?.path) return;
    // A target can still be typed if the listing fails.
    /** @type {Api.List<unknown>} */
    const { items } = await get(target.path).catch(() => ({ items: [] }));
    this.#suggestions.set(kind, [...new Set(items.flatMap(target.names))]);
    redraw();
  }
}
