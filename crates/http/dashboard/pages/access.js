// Users, API keys, roles and certificate rules.

import { getAll, segment, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { NONE, time } from "../lib/format.js";
import { identity, isDevelopmentMode, may } from "../lib/identity.js";
import { relabel } from "../lib/names.js";
import { confirm, copyButton, field, fieldRow, openDialog } from "../ui/dialog.js";
import { Table } from "../ui/table.js";
import { button, chips, loaded, muted, notice, pageHeader, rowButton, tabs } from "../ui/widgets.js";
import { GrantEditor } from "./grants.js";
import { quotaLabels } from "./quotas.js";
import { tenantsTab } from "./tenants.js";

/** @import { Resource, Scope } from "../lib/scope.js" */
/** @typedef {{ path: string, noun: string, hint: string }} Kind */
/** @typedef {() => Promise<void>} Refresh */

const USERS = { path: "users", noun: "user", hint: "A user signs in with a password." };
const KEYS = { path: "api-keys", noun: "API key", hint: "An API key identifies an application." };
const ROLES = { path: "roles", noun: "role", hint: "A role is a named set of grants for users, keys and tokens." };
const END_OF_DEVELOPMENT =
  "Creating the first user or API key ends development mode for good. Every client, and this " +
  "dashboard, then needs credentials. The administrator's key is in the file admin-key in the data directory.";

const passwordField = () =>
  field("password", "Password", { type: "password", required: true, autocomplete: "new-password" });

/** @param {string} key */
const showKey = (key) =>
  openDialog({
    title: "Copy the API key",
    submit: "Done",
    content: () => [h("p", "It cannot be shown again."), h("pre.secret", key), h("div", copyButton("Copy", key))],
  });

/** @param {Kind} kind @param {Refresh} refresh */
function create(kind, refresh) {
  const tenant = identity.current?.tenant;
  const [prefix, editor] = [tenant ? `${tenant}/` : "", new GrantEditor([], kind === ROLES)];
  openDialog({
    title: `Create ${kind.noun}`,
    submit: "Create",
    content: ({ name = prefix }) => [
      isDevelopmentMode() && kind !== ROLES && notice("warn", END_OF_DEVELOPMENT),
      field("name", "Name", {
        required: true,
        value: prefix,
        hint: "TENANT/NAME if it belongs to a tenant.",
      }),
      kind === USERS && passwordField(),
      editor.draw(name),
    ],
    action: async ({ name, password }) => {
      const created = await send("POST", kind.path, { name: name.trim(), password, grants: editor.grants });
      if (kind === KEYS) showKey(created.api_key);
      await refresh();
      return `Created ${kind.noun} ${name}`;
    },
  });
}

/** @param {Kind} kind @param {Api.Principal} principal @param {Refresh} refresh */
function editGrants(kind, { name, grants }, refresh) {
  const editor = new GrantEditor(grants, kind === ROLES);
  openDialog({
    title: `Grants of ${kind.noun} ${name}`,
    submit: "Save",
    content: () => editor.draw(name),
    action: async () => {
      const wanted = editor.grants;
      const revoke = grants.filter((grant) => !wanted.includes(grant));
      // Revoking a pattern also removes the narrower grants within it, so those that should stay are granted again.
      const grant = revoke.length ? wanted : wanted.filter((one) => !grants.includes(one));
      if (grant.length || revoke.length) await send("PATCH", `${kind.path}/${segment(name)}`, { grant, revoke });
      await refresh();
      return `Saved the grants of ${name}`;
    },
  });
}

/** @param {string} name */
const setPassword = (name) =>
  openDialog({
    title: `Set the password of ${name}`,
    submit: "Save",
    content: passwordField,
    action: ({ password }) =>
      send("PUT", `users/${segment(name)}/password`, { password }).then(() => "Changed the password"),
  });

/** @param {{ path: string, noun: string }} kind @param {string} name @param {Refresh} refresh */
const deleteButton = ({ path, noun }, name, refresh) =>
  rowButton("Delete", name, () =>
    confirm({
      title: `Delete ${noun} ${name}?`,
      text: "Clients that rely on it lose that access at once, also on open connections.",
      submit: "Delete",
      action: () =>
        send("DELETE", `${path}/${segment(name)}`)
          .then(refresh)
          .then(() => `Deleted ${name}`),
    }),
  );

/** @param {Kind} kind */
const principalsTab = (kind) => (/** @type {Scope} */ scope) => {
  /** @type {Resource<Api.Principal[]>} */
  const principals = scope.list(15_000, kind.path);
  const { refresh } = principals;
  /** @type {Table<Api.Principal>} */
  const table = new Table({
    noun: `${kind.noun}s`,
    hint: kind.hint,
    key: (one) => one.name,
    search: (one) => `${one.name} ${relabel(one.grants.join(" "))}`,
    columns: [
      {
        title: "Name",
        class: "subject",
        cell: (one) => [
          h("strong", one.name),
          quotaLabels(one).map((label) => h("div", muted(label))),
          h("div.narrow", chips(one.grants.map(relabel))),
        ],
        sort: (one) => one.name,
      },
      { title: "Grants", class: "wide", cell: (one) => chips(one.grants.map(relabel)) },
      {
        title: "Created",
        class: "wide nowrap",
        cell: (one) => (one.created_ms ? time(one.created_ms) : NONE),
        sort: (one) => one.created_ms,
      },
      {
        title: "",
        cell: (one) =>
          (one.name.includes("/") ? may.manageTenant(one.name) : may.manageCluster()) && [
            rowButton("Grants", `of ${one.name}`, () => editGrants(kind, one, refresh)),
            kind === USERS && rowButton("Password", `of ${one.name}`, () => setPassword(one.name)),
            deleteButton(kind, one.name, refresh),
          ],
      },
    ],
  });
  return () =>
    h(
      "div.card",
      loaded(principals, (all) =>
        table.draw(
          all,
          may.manageTenant() && button(`Create ${kind.noun}`, () => create(kind, refresh), { class: "primary" }),
        ),
      ),
    );
};

/** @param {Refresh} refresh */
const mapCertificate = (refresh) =>
  openDialog({
    title: "Create certificate rule",
    submit: "Create",
    content: () => [
      field("name", "Name in the certificate", { required: true, hint: "With its prefix: dns:, uri:, email: or cn:." }),
      fieldRow(
        field("kind", "Acts as", {
          choices: [
            ["api_key", "API key"],
            ["user", "User"],
          ],
        }),
        field("principal", "Principal", { required: true }),
      ),
    ],
    action: async ({ name, kind, principal }) => {
      // The request would replace an existing rule.
      if ((await getAll("certificate-rules")).some((rule) => rule.name === name.trim()))
        throw new Error(`a rule for ${name.trim()} already exists; delete it first`);
      await send("PUT", `certificate-rules/${segment(name.trim())}`, { kind, principal: principal.trim() });
      await refresh();
      return `Mapped ${name}`;
    },
  });

/** @param {Scope} scope */
function certificatesTab(scope) {
  const kind = { path: "certificate-rules", noun: "certificate rule" };
  /** @type {Resource<Api.CertificateRule[]>} */
  const rules = scope.list(15_000, kind.path);
  /** @type {Table<Api.CertificateRule>} */
  const table = new Table({
    noun: "certificate rules",
    hint: "A rule lets a client certificate authenticate as a user or an API key.",
    key: (rule) => rule.name,
    search: (rule) => `${rule.name} ${rule.principal}`,
    columns: [
      { title: "Certificate", cell: (rule) => h("span.mono", rule.name) },
      {
        title: "Acts as",
        class: "subject",
        cell: (rule) => `${rule.kind === "user" ? "user" : "API key"} ${rule.principal}`,
      },
      { title: "", cell: (rule) => may.manageCluster() && deleteButton(kind, rule.name, rules.refresh) },
    ],
  });
  return () =>
    h(
      "div.card",
      loaded(rules, (all) =>
        table.draw(
          all,
          may.manageCluster() && button("Create rule", () => mapCertificate(rules.refresh), { class: "primary" }),
        ),
      ),
    );
}

/** @param {Scope} scope */
export function accessPage(scope) {
  const views = tabs(scope, [
    ["users", "Users", principalsTab(USERS)],
    ["keys", "API keys", principalsTab(KEYS)],
    ["roles", "Roles", principalsTab(ROLES)],
    ["tenants", "Tenants", tenantsTab],
    may.viewCluster() && ["certificates", "Certificates", certificatesTab],
  ]);
  return () => [
    pageHeader("Access", "Namespaces, identity providers and signing keys are on each tenant's page."),
    isDevelopmentMode() && notice("warn", END_OF_DEVELOPMENT),
    views(),
  ];
}
